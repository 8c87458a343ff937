"""Installs a worker's signal handlers, and keeps them out of forked children.

A handler that is written in Python cannot run during a native call, so `terminate` would not end such a child.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from types import FrameType
from typing import Any

Handler = Callable[[int, FrameType | None], None]


@dataclass(frozen=True)
class _Installation:
    number: signal.Signals
    handler: Handler
    previous: Any

    def undo(self) -> None:
        if signal.getsignal(self.number) is self.handler:
            signal.signal(self.number, self.previous)


class _Fork(threading.local):
    """The signals that a thread had blocked before its fork, if the fork has blocked more."""

    mask: Iterable[int] | None = None


_installations: list[_Installation] = []
_fork = _Fork()


@contextmanager
def installed(number: signal.Signals, handler: Handler) -> Iterator[None]:
    """Replaces the handler of this process. Call it in the main thread."""
    installation = _Installation(number, handler, signal.getsignal(number))
    _installations.append(installation)
    try:
        signal.signal(number, handler)
        yield
    finally:
        installation.undo()
        _installations.remove(installation)


def _block_signals() -> None:
    """Python discards a signal that reaches a child before its handlers are restored."""
    numbers = [installation.number for installation in _installations.copy()]
    _fork.mask = None
    if numbers:
        # The mask is saved first, because a pending handler can raise in either call.
        _fork.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [])
        signal.pthread_sigmask(signal.SIG_BLOCK, numbers)


def _unblock_signals() -> None:
    if _fork.mask is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, _fork.mask)


def _restore_handlers() -> None:
    try:
        for installation in reversed(_installations):
            installation.undo()
    finally:
        _unblock_signals()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_block_signals, after_in_parent=_unblock_signals, after_in_child=_restore_handlers)
