"""The values that are written together with the completion of a task."""

# Written by make_sync.py from _async: change that.

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from .._leases.enclosing import Call
from .._leases.fencing import Leases
from .._memory.entries import encoded, refuse_erasure
from ..errors import to_blob
from .transport import TurnHeaders
from .updating import Update
from .values import Values, VersionedValue

Result = dict[str, Any]


class ResultsUpdate(Update[Any]):
    """The `updates` of one call of `complete`. `send` completes the task with their results."""

    def __init__(
        self,
        values: Values[Any],
        updates: Mapping[str, Callable[[Any], Any]],
        lease: Leases | None,
        send: Callable[[list[Result], Leases | None, TurnHeaders | None], None],
    ) -> None:
        super().__init__(values, updates, None, lease)
        self._updates = updates
        self._send = send
        self._results: list[Result] = []

    def compute(self, items: Mapping[str, VersionedValue[Any]]) -> None:
        self._results = []
        for key, change in self._updates.items():
            value = change(items[key].value)
            if value is None and not items[key].exists:
                continue
            content = _content(value)
            refuse_erasure(key, items[key].value, content, "a plain value instead of a function")
            self._results.append({"key": key, "value": to_blob(content), "expected_version": items[key].version})

    def write(self, versions: Mapping[str, int], leases: Leases | None, in_turn: TurnHeaders | None) -> bool:
        self._send(self._results, leases, in_turn)
        return True


def given_results(values: Mapping[str, Any], call: Call) -> list[Result]:
    """The results that the caller has computed itself."""
    results = [{"key": key, "value": to_blob(_content(value))} for key, value in values.items()]
    for result in results:
        if (version := call.read_version(result["key"])) is not None:
            result["read_version"] = version
    return results


def note_results(results: list[Result], call: Call) -> None:
    """Lets later writes under an enclosing lock build on the results. The server does not report their versions."""
    for result in results:
        replaced = result.get("read_version", result.get("expected_version"))
        if replaced is not None:
            call.note_write(result["key"], replaced + 1, result.get("read_version"))


def _content(value: Any) -> bytes:
    return bytes(value) if isinstance(value, (bytes, bytearray)) else encoded(value)
