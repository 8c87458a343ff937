"""What stays held until the running function of an update returns."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from .._leases.blocks import current_worker

_held: list[tuple[object, str, object]] = []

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
