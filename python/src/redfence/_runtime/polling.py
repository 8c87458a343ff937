"""The pauses of a call that waits by reading again."""

from __future__ import annotations

import math

from .deadline import now

# As in Rust's `memory/updates/waiting.rs`, in seconds.
MIN_PAUSE = 0.01
MAX_PAUSE = 1.0


class Poll:
    """Each pause is a tenth of the time already waited, so a wait ends at most that much too late."""

    def __init__(self, timeout: float | None, failure: str) -> None:
        self._begun = now()
        self._timeout = math.inf if timeout is None else timeout
        self._failure = failure

    def next_pause(self) -> float:
        """Raises `TimeoutError` once a read has followed the timeout."""
        waited = now() - self._begun
        if waited >= self._timeout:
            raise TimeoutError(f"{self._failure} within {self._timeout} s")
        pause = min(max(waited / 10, MIN_PAUSE), MAX_PAUSE)
        return min(pause, self._timeout - waited)
