"""What a write has erased from a value."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from ..errors import from_blob


@dataclass(frozen=True)
class HistoryRecord:
    """One write that has erased something, and who has made it."""

    version: int
    """The version that the write has replaced."""
    time: float
    """When, in Unix seconds."""
    client: str
    """The name of the writer's bearer token."""
    agent: str
    """The name that the writer has given itself, if any. Nothing verifies it."""
    kind: str
    """`value`, which can be restored; `passage`; or `too_large` for a value that was not kept."""
    old: str | bytes | None
    """The erased value or passage as it was stored: text, or `bytes` if it is not UTF-8."""
    new: str | bytes | None
    """The text that has replaced a passage."""


def history_record(listed: Mapping[str, Any]) -> HistoryRecord:
    """From the server's response."""
    return HistoryRecord(
        version=listed["version"],
        time=listed["time_ms"] / 1000,
        client=listed["client"],
        agent=listed["agent"],
        kind=listed["kind"],
        old=_text(listed.get("old")),
        new=_text(listed.get("new")),
    )


def _text(blob: Any) -> str | bytes | None:
    return blob if blob is None or isinstance(blob, str) else from_blob(blob)
