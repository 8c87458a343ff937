"""Where one task stands."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from ..errors import from_blob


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


@dataclass(frozen=True)
class DeadTask:
    """A task that has used up its attempts."""

    task: str
    payload: bytes
    attempts: int
    error: str | None = None
    """Why its last attempt failed, if that is known."""


@dataclass(frozen=True)
class OpenTask:
    """A task that is waiting or claimed."""

    task: str
    payload: bytes
    claims: int
    """How often it was claimed."""
    claimed: bool
    """Whether the latest claim is still in force."""
    holder: str | None
    """The holder of the latest claim, even an expired one. `None` if there is none, or it was given back."""
    claimed_until: float | None
    """When the claim of `holder` expires or expired, in Unix seconds."""
    delayed_until: float | None = None
    """When the task can be claimed, in Unix seconds, if its delay has not passed."""
    error: str | None = None
    """Why its latest failed attempt failed, if that is known."""


def task_status(answer: Mapping[str, Any]) -> TaskStatus:
    """From the server's response."""
    since_ms = answer.get("since_ms")
    since = None if since_ms is None else since_ms / 1000
    return TaskStatus(answer["state"], answer["attempts"], answer.get("error"), since)


def open_task(listed: dict[str, Any]) -> OpenTask:
    """Decodes one task of a listing."""
    until = listed.get("claimed_until_ms")
    delayed = listed.get("delayed_until_ms")
    return OpenTask(
        task=listed["task"],
        payload=from_blob(listed["payload"]),
        claims=listed["claims"],
        claimed=listed["claimed"],
        holder=listed.get("holder"),
        claimed_until=None if until is None else until / 1000,
        delayed_until=None if delayed is None else delayed / 1000,
        error=listed.get("error"),
    )
