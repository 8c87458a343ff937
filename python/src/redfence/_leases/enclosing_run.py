"""The lock of a `redfence run` that waits for this process."""

from __future__ import annotations

import json
import os
import time
from dataclasses import dataclass
from pathlib import Path

from ..errors import LeaseLost


@dataclass(frozen=True)
class EnclosingRun:
    """It has the members of a lease that `update_file` needs."""

    resource: str
    state_file: Path

    @property
    def held(self) -> bool:
        """What the run has last reported."""
        try:
            state = json.loads(self.state_file.read_bytes())
        except OSError:
            return False
        return bool(state["held"] and time.time() * 1000 < state["valid_until_unix_ms"])

    def check(self) -> None:
        """Raises `LeaseLost` if the lock is no longer held."""
        if not self.held:
            raise LeaseLost(f"the enclosing redfence run has lost the lock on {self.resource!r}")


def nearest_run() -> EnclosingRun | None:
    """The run whose command this process is part of. A daemon has left its session, and is not part of it."""
    state_file = os.environ.get("REDFENCE_STATE_FILE")
    if not state_file:
        return None
    nearest = os.environ.get("REDFENCE_ENCLOSING_RUNS", "").rpartition(" ")[2]
    # Windows has no sessions.
    if hasattr(os, "getsid") and not nearest.startswith(f"{os.getsid(0)}:"):
        return None
    return EnclosingRun(os.environ.get("REDFENCE_RESOURCE", ""), Path(state_file))


def enclosing_run(lock_name: str) -> EnclosingRun | None:
    """The nearest run, if it is for this lock."""
    run = nearest_run()
    return run if run is not None and run.resource == lock_name else None
