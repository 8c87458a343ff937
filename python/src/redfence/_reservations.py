"""The keys that stay reserved until the running function of a locked update returns."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from ._blocks import current_worker

_held: list[tuple[object, str, object]] = []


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


def is_own(transport: object, key: str) -> bool:
    """Whether the current thread or task is within such a function."""
    return (transport, key, current_worker()) in _held
