"""The values that are written together with the completion of a task."""

# Written by make_sync.py from _async: change that.

from __future__ import annotations

import random
from collections.abc import Callable, Mapping
from typing import Any, Protocol

from .._deadline import now
from .._entries import encoded
from .._fencing import Leases, read_versions
from .._read_versions import changed
from ..errors import Conflict, Rejected, to_blob
from .waiting import sleep

# How long updates are computed again after conflicts.
RETRY_FOR = 60.0


class Reader(Protocol):
    """The part of `client.memory` that updates need."""

    def read(self, key: str, *, lease: Leases | None = None) -> Any: ...


class Results:
    """The arguments of one call of `complete`."""

    def __init__(
        self,
        memory: Reader | None,
        values: Mapping[str, Any] | None,
        updates: Mapping[str, Callable[[Any], Any]] | None,
        lease: Leases | None,
    ) -> None:
        for name, given in (("results", values), ("updates", updates)):
            if given is not None and not isinstance(given, Mapping):
                raise TypeError(f"{name} must be a dict by memory key, not {type(given).__name__}")
        self._memory = memory
        self._lease = lease
        self._values = [_result(key, value) for key, value in (values or {}).items()]
        seen = read_versions(lease)
        for result in self._values:
            if (version := seen.required(result["key"])) is not None:
                result["read_version"] = version
        self._updates = updates or {}
        self._until, self._pause = now() + RETRY_FOR, 0.005

    def compute(self) -> list[dict[str, Any]]:
        """The field `results` of a request."""
        results = list(self._values)
        for key, change in self._updates.items():
            if self._memory is None:
                raise Rejected("updates need a queue from client.tasks()")
            item = self._memory.read(key, lease=self._lease)
            value = change(item.value)
            results.append({**_result(key, value), "expected_version": item.version})
        return results

    def may_retry(self, conflict: Conflict) -> bool:
        """Backs off after a conflict. Raises `Fenced` if it concerns a value, which cannot be computed again."""
        for result in self._values:
            if "read_version" in result and result["key"] == conflict.problem.get("key"):
                raise changed(result["key"], conflict) from None
        self._pause = min(2 * self._pause, 0.5)
        sleep(random.uniform(0, self._pause))
        return now() < self._until


def _result(key: str, value: Any) -> dict[str, Any]:
    return {"key": key, "value": to_blob(bytes(value) if isinstance(value, (bytes, bytearray)) else encoded(value))}
