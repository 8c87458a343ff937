"""Checks what a worker's function returns."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from .._memory.entries import encoded
from ..errors import Rejected

log = logging.getLogger("redfence")

_RIGHT_FORM = 'the function must return a dict by memory key, such as {f"results/{claim.task}": value}, or None'


def split_results(returned: object) -> tuple[dict[str, Any], dict[str, Callable[[Any], Any]]]:
    """The values and the updates. Raises `TypeError` if they cannot be stored."""
    if returned is None:
        return {}, {}
    if not isinstance(returned, Mapping):
        raise TypeError(f"{_RIGHT_FORM}, not {type(returned).__name__}")
    updates = {key: change for key, change in returned.items() if callable(change)}
    values = {key: value for key, value in returned.items() if key not in updates}
    for key in returned:
        if not isinstance(key, str):
            raise TypeError(f"{_RIGHT_FORM}; the key {key!r} is not a string")
    for key, value in values.items():
        try:
            encoded(None if isinstance(value, (bytes, bytearray)) else value)
        except (TypeError, ValueError, Rejected) as error:
            raise TypeError(f"the result {key!r} must be bytes or a model, or fit into JSON: {error}") from error
    return values, updates


class ResultKeys:
    """Notices tasks that overwrite each other's results."""

    def __init__(self, queue: str) -> None:
        self._queue = queue
        self._last: set[str] = set()
        self._has_warned = threading.Lock()

    def note(self, replaced: Iterable[str]) -> None:
        """Warns once if consecutive tasks have replaced the same key."""
        keys = set(replaced)
        repeated = keys & self._last
        self._last = keys
        if repeated and self._has_warned.acquire(blocking=False):
            log.warning(
                "consecutive tasks of the queue %r have replaced the result %r; result keys are global, so put "
                "claim.task into the key, or return a function that updates the value",
                self._queue,
                min(repeated),
            )
