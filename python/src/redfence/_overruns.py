"""Finds the keys whose functions keep outlasting a turn or a lock, as they do in a deadlock that recurs."""

from __future__ import annotations

from ._deadline import now

# A key is suspect when two overruns are at most this many runs apart.
WINDOW = 4

# For how long, in seconds.
SUSPICION = 600.0

MAX_KEYS = 10_000


class Overruns:
    """A race between threads can only miscount."""

    def __init__(self) -> None:
        self._runs_left: dict[str, int] = {}
        self._suspect_until: dict[str, float] = {}

    def note(self, key: str, is_overrun: bool) -> None:
        """Records one run."""
        left = self._runs_left.pop(key, 0)
        if is_overrun and left:
            self._suspect_until[key] = now() + SUSPICION
        if is_overrun or left > 1:
            self._runs_left[key] = WINDOW if is_overrun else left - 1
        for keys in (self._runs_left, self._suspect_until):
            if len(keys) > MAX_KEYS:
                keys.clear()

    def is_suspect(self, key: str) -> bool:
        """Whether keeping other writers out is likely to stall them in vain."""
        until = self._suspect_until.get(key)
        return until is not None and now() < until
