"""Lets a caller end its wait for a response, for a reason that no descriptor reports."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from .._runtime.deadline import now

# How often a wait calls its check, in seconds.
INTERVAL = 0.25

_check: ContextVar[Callable[[], None] | None] = ContextVar("redfence_wait_check", default=None)


class WaitEnded(BaseException):
    """A check has ended the wait. Like a cancellation, it is no error, and the request is withdrawn."""


@contextmanager
def checking(check: Callable[[], None] | None) -> Iterator[None]:
    """Makes the waits of this thread or task call `check`, which ends them by raising."""
    previous = _check.set(check)
    try:
        yield
    finally:
        _check.reset(previous)


def slices(timeout: float) -> Iterable[float]:
    """Divides a wait into parts, and calls the current check between them."""
    check = _check.get()
    if check is None:
        return [timeout]
    return _checked_slices(now() + timeout, check)


def _checked_slices(until: float, check: Callable[[], None]) -> Iterator[float]:
    while until - now() > INTERVAL:
        yield INTERVAL
        check()
    yield max(0.0, until - now())
