"""State that a forked child must not share with its parent."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from typing import Generic, TypeVar

T = TypeVar("T")

_ancestors: list[int] = []


def in_forked_child(action: Callable[[], object]) -> None:
    """Runs `action` in the child after every fork, on systems that can fork."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=action)


def mutex_against_forks() -> threading.RLock:
    """A mutex that no other thread holds during a fork."""
    mutex = threading.RLock()
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=mutex.acquire, after_in_parent=mutex.release, after_in_child=mutex.release)
    return mutex


in_forked_child(lambda: _ancestors.append(os.getppid()))


class PerProcess(Generic[T]):
    """A value that each process creates for itself.

    This takes no mutex, because one that another thread holds during a fork stays locked in the child.
    Inherited values are left untouched: closing a connection could disturb the parent's TLS session or
    event loop.
    """

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._values: dict[tuple[int, int], T] = {}
        self.get()

    def get(self) -> T:
        """The value of the calling process."""
        # The process ID detects forks in C code that bypass Python's hooks. The depth detects a descendant
        # that was given the ID of a dead ancestor.
        process = (os.getpid(), len(_ancestors))
        if process not in self._values:
            self._values.setdefault(process, self._create())
        return self._values[process]


this_process = PerProcess(object).get
"""Returns a value that differs from that of every ancestor."""
