"""Decides when a key is updated under its lock. This is the default `AdaptiveRule` of the Rust library."""

from __future__ import annotations

# The number of consecutive conflicts after which an update takes the lock.
PERSIST = 3

# The number of consecutive uncontended updates after which the lock is no longer taken.
CALM = 16

# A key that is forgotten starts optimistically again.
MAX_KEYS = 10_000


class Phases:
    """The keys that one client updates under their locks. A race between threads can only miscount."""

    def __init__(self) -> None:
        self._streaks: dict[str, int] = {}

    def is_locked(self, key: str) -> bool:
        """Whether updates of the key start with the lock."""
        return key in self._streaks

    def lock(self, key: str) -> None:
        """Records that the key is contended."""
        if len(self._streaks) >= MAX_KEYS:
            self._streaks.popitem()
        self._streaks[key] = 0

    def unlock(self, key: str) -> None:
        """Makes updates of the key optimistic again."""
        self._streaks.pop(key, None)

    def note_calm(self, key: str) -> None:
        """Records a locked update that neither waited nor met a conflict."""
        streak = self._streaks.get(key, CALM) + 1
        if streak < CALM:
            self._streaks[key] = streak
        else:
            self.unlock(key)
