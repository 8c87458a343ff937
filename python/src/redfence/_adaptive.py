"""Decides when a key is updated under its lock. This is the default `AdaptiveRule` of the Rust library."""

from __future__ import annotations

from dataclasses import dataclass

from ._overruns import Overruns

# The number of consecutive conflicts after which an update takes the lock.
PERSIST = 3

# The same for a key on which the lock seems to cause deadlocks.
PERSIST_IF_SUSPECT = 30

# The number of consecutive uncontended updates after which the lock is no longer taken.
CALM = 16

# A key that is forgotten starts optimistically again.
MAX_KEYS = 10_000


@dataclass
class _Phase:
    calm_updates: int = 0
    longest_run: float = 0.0


class Phases:
    """The keys that one client updates under their locks. A race between threads can only miscount."""

    def __init__(self) -> None:
        self._locked: dict[str, _Phase] = {}
        self.overruns = Overruns()

    def is_locked(self, key: str) -> bool:
        """Whether updates of the key start with the lock."""
        return key in self._locked and not self.overruns.is_suspect(key)

    def persistence(self, key: str) -> int:
        """After how many conflicts an update takes the lock."""
        return PERSIST_IF_SUSPECT if self.overruns.is_suspect(key) else PERSIST

    def lock(self, key: str) -> None:
        """Records that the key is contended."""
        if len(self._locked) >= MAX_KEYS:
            self._locked.popitem()
        self._locked.setdefault(key, _Phase()).calm_updates = 0

    def unlock(self, key: str) -> None:
        """Makes updates of the key optimistic again."""
        self._locked.pop(key, None)

    def note_calm(self, key: str) -> None:
        """Records a locked update that neither waited nor met a conflict."""
        if phase := self._locked.get(key):
            phase.calm_updates += 1
            if phase.calm_updates >= CALM:
                self.unlock(key)

    def note_run(self, key: str, seconds: float) -> None:
        """Records how long an update's function took under the lock."""
        if phase := self._locked.get(key):
            phase.longest_run = max(phase.longest_run, seconds)

    def longest_run(self, key: str) -> float:
        """The longest such time since the key became contended."""
        return self._locked.get(key, _Phase()).longest_run
