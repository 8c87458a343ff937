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


@dataclass(frozen=True)
class Way:
    """One interface's form of a protected way to change a value."""

    interface: str
    name: str
    lock: str | None = None
    task: bool = False
    reserves: bool = False
    yields: bool = False
    kind: str = "lock"
    """The kind of its lease, if it has one."""

    def __str__(self):
        return f"{self.interface}.{self.name}" + ("" if self.kind == "lock" else f".{self.kind}")


def ways():
    """Each way's forms, by its name."""
    return {name: [_way(name, row, each) for each in row["interfaces"]] for name, row in TABLE["ways"].items()}


def _way(name, row, interface):
    yields = interface in row.get("yields", [])
    return Way(interface, name, row.get("lock"), row.get("task", False), row.get("reserves", False), yields)


def cells(case, backend):
    return [_cell(TABLE["cases"][case], backend, each, kind) for each in TABLE["interfaces"] for kind in TABLE["kinds"]]


def _cell(case, backend, interface, kind):
    position = {"backends": backend, "interfaces": interface, "kinds": kind}
    ttl = case.get("ttl", TABLE["ttl"])
    for exception in TABLE["except"] + case.get("except", []):
        if all(value in exception.get(axis, TABLE[axis]) for axis, value in position.items()):
            return Cell(interface, kind, exception.get("steps", []), ttl, exception["why"])
    return Cell(interface, kind, case["steps"], ttl, None)
