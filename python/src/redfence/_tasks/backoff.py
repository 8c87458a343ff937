"""The pause of a worker whose tasks keep failing, as in an outage of the model."""

from __future__ import annotations

import threading
from collections import OrderedDict

FIRST_PAUSE = 1.0
MAX_PAUSE = 60.0

# How many failed tasks a call of `work` remembers.
MAX_TASKS = 10_000


class Failures:
    """The tasks that have failed in one call of `work`. Its workers share this.

    A task that fails both before and after a completed one is no sign of an outage.
    """

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._completions = 0
        # For each task, the number of completions at its first failure. The task that has failed last is at the end.
        self._first: OrderedDict[str, int] = OrderedDict()

    def note_failure(self, task: str) -> bool:
        """Returns whether the failure counts toward a pause."""
        with self._mutex:
            first = self._first.setdefault(task, self._completions)
            self._first.move_to_end(task)
            if len(self._first) > MAX_TASKS:
                self._first.popitem(last=False)
            return first == self._completions

    def note_completion(self, task: str) -> None:
        """Forgets the task, whose name can be added again."""
        with self._mutex:
            self._completions += 1
            self._first.pop(task, None)


class Backoff:
    """The tasks whose failures have counted since one worker last completed a task.

    A task counts once, because it has a backoff of its own, and must not delay the others more and more.
    """

    def __init__(self, max_pause: float = MAX_PAUSE) -> None:
        self._max_pause = max_pause
        self._failed: set[str] = set()

    def after_failure(self, task: str) -> float:
        """Returns the pause: none after the first task, and then doubling."""
        if self._pause() < self._max_pause:
            self._failed.add(task)
        return self._pause()

    def reset(self) -> None:
        """Notes a completed task."""
        self._failed.clear()

    def _pause(self) -> float:
        doublings = len(self._failed) - 2
        return 0.0 if doublings < 0 else min(FIRST_PAUSE * 2.0**doublings, self._max_pause)
