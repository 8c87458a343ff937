"""Reads contract.toml."""

from dataclasses import dataclass
from pathlib import Path

import tomllib

TABLE = tomllib.loads(Path(__file__).with_name("contract.toml").read_text())


@dataclass
class Cell:
    interface: str
    kind: str
    steps: list[str]
    """Empty if the case does not apply."""
    ttl: int
    why: str | None
    """The reason for an exception."""

    def __str__(self):
        return f"{self.interface}.{self.kind}"


def cells(case, backend):
    return [_cell(TABLE["cases"][case], backend, each, kind) for each in TABLE["interfaces"] for kind in TABLE["kinds"]]


def _cell(case, backend, interface, kind):
    position = {"backends": backend, "interfaces": interface, "kinds": kind}
    ttl = case.get("ttl", TABLE["ttl"])
    for exception in TABLE["except"] + case.get("except", []):
        if all(value in exception.get(axis, TABLE[axis]) for axis, value in position.items()):
            return Cell(interface, kind, exception.get("steps", []), ttl, exception["why"])
    return Cell(interface, kind, case["steps"], ttl, None)
