"""What stays held until the running function of an update returns."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from .._leases.blocks import current_worker, is_other_task_of

# A transport, a key, and a thread or task.
_held: list[tuple[Any, str, object]] = []

# One element for each enclosing function. A task that a function starts shares the list, and so sees it end.
_awaited: ContextVar[list[None] | None] = ContextVar("redfence_awaited", default=None)


@contextmanager
def holding(transport: object, keys: Iterable[str]) -> Iterator[None]:
    """Surrounds the function of a locked update."""
    entries = [(transport, key, current_worker()) for key in keys]
    _held.extend(entries)
    try:
        yield
    finally:
        for entry in entries:
            _held.remove(entry)


@contextmanager
def awaited() -> Iterator[None]:
    """Surrounds a function that other updates wait for, because of its priority or its lock."""
    functions = _awaited.get() or []
    _awaited.set(functions)
    functions.append(None)
    try:
        yield
    finally:
        functions.pop()


def is_awaited() -> bool:
    """Whether the caller is within a function that other updates wait for."""
    return bool(_awaited.get())


def is_own(transport: object, key: str) -> bool:
    """Whether the current thread or task is within the function of a locked update of the key."""
    return (transport, key, current_worker()) in _held


def is_held_by_other_task(url: str, key: str, loop: asyncio.AbstractEventLoop) -> bool:
    """Whether another task of this event loop is within the function of a locked update of the key."""
    for transport, held, worker in _held.copy():
        if held == key and transport.url == url and is_other_task_of(loop, worker):
            return True
    return False
