"""What a suite reports."""

from dataclasses import dataclass
from typing import Literal, Protocol

Status = Literal["passed", "failed", "skipped"]


class SetupError(Exception):
    """The tests could not be run. The message says why."""


@dataclass(frozen=True)
class Result:
    status: Status
    output: str = ""


class Suite(Protocol):
    def run_all(self) -> dict[str, Result]:
        """Runs the tests in parallel, and returns their results by name."""

    def run_one(self, test: str) -> Result:
        """Runs a test that `run_all` has reported."""
