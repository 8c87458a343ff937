"""Finds the keys whose functions keep outlasting a turn or a lock, as they do in a deadlock that recurs."""

from __future__ import annotations

from ._deadline import now

# What a run adds to its key's score: it ended in time, long after its limit, or just when others could go ahead.
IN_TIME, LATE, UNBLOCKED = -1, 5, 8

# The score at which a key is suspect. Rare slow runs seldom reach it.
THRESHOLD = 14

# For how long, in seconds.
SUSPICION = 600.0

MAX_KEYS = 10_000


class Overruns:
    """A race between threads can only miscount."""

    def __init__(self) -> None:
        self._scores: dict[str, int] = {}
        self._suspect_until: dict[str, float] = {}

    def note(self, key: str, points: int) -> None:
        """Records one run."""
        score = min(THRESHOLD, self._scores.pop(key, 0) + points)
        if score == THRESHOLD:
            self._suspect_until[key] = now() + SUSPICION
        if score > 0:
            self._scores[key] = score
        for keys in (self._scores, self._suspect_until):
            if len(keys) > MAX_KEYS:
                keys.clear()

    def is_suspect(self, key: str) -> bool:
        """Whether keeping other writers out is likely to stall them in vain."""
        until = self._suspect_until.get(key)
        return until is not None and now() < until
