"""Where one task stands."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class TaskStatus:
    """A task's state, attempts and last error."""

    state: str
    """`waiting`, `delayed`, `claimed`, `completed` or `dead`."""
    attempts: int
    """How many of its claims have used an attempt."""
    error: str | None = None
    """Why its latest failed attempt failed, if that is known. A completed task has none."""
    since: float | None = None
    """When it entered this state, in Unix seconds, if that is known."""


def task_status(answer: Mapping[str, Any]) -> TaskStatus:
    """From the server's response."""
    since_ms = answer.get("since_ms")
    since = None if since_ms is None else since_ms / 1000
    return TaskStatus(answer["state"], answer["attempts"], answer.get("error"), since)
