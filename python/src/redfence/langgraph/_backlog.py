"""Lets a reader wait for the writes that a run in the same process has queued.

LangGraph streams a step before it has saved it. A consumer that resumes the graph at once would read an
outdated checkpoint, and conflict with the rest of the queue. Waiting only avoids that conflict: every
write is still checked.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from weakref import WeakValueDictionary

from langchain_core.runnables import RunnableConfig

from .._runtime.deadline import now
from .._runtime.fork import PerProcess

MAX_WAIT = 5.0
POLL_INTERVAL = 0.002

_latest: PerProcess[WeakValueDictionary[str, Backlog]] = PerProcess(WeakValueDictionary)
_inside_write: ContextVar[bool] = ContextVar("redfence_inside_write", default=False)
_impatient: ContextVar[bool] = ContextVar("redfence_impatient", default=False)


class Backlog:
    """The unfinished writes of one run. It takes no mutex, so threads and event loops can share it."""

    def __init__(self) -> None:
        self._writes: list[None] = []
        self._changed = -math.inf
        self._failed = False
        self._loop: asyncio.AbstractEventLoop | None = None
        # Checkpoints reach the saver one by one, but the result of a task reveals one that is still queued.
        # Both map a namespace to its largest checkpoint ID.
        self._arrived: dict[str, str] = {}
        self._revealed: dict[str, str] = {}

    @contextmanager
    def writing(self, key: str, config: RunnableConfig, checkpoint_id: str | None) -> Iterator[None]:
        """Covers the write of a checkpoint, or of a task's result if `checkpoint_id` is `None`."""
        values = config["configurable"]
        namespace, largest = values.get("checkpoint_ns", ""), self._arrived if checkpoint_id else self._revealed
        self._changed, self._loop = now(), _running_loop()
        self._writes.append(None)
        largest[namespace] = max(largest.get(namespace, ""), str(checkpoint_id or values.get("checkpoint_id") or ""))
        _latest.get()[key] = self
        outer = _inside_write.get()
        _inside_write.set(True)
        try:
            yield
        except BaseException:
            self._failed = True
            raise
        finally:
            _inside_write.set(outer)
            self._changed = now()
            self._writes.pop()

    def is_pending(self, since: float) -> bool:
        """Whether a reader that has waited `since` this time should go on waiting."""
        if self._failed or now() > min(since, self._changed) + MAX_WAIT:
            return False
        queued = any(id_ > self._arrived.get(namespace, id_) for namespace, id_ in self._revealed.copy().items())
        return queued or bool(self._writes)

    def needs_this_thread(self) -> bool:
        """Whether a blocking wait would stop the event loop that does the writes."""
        return self._loop is not None and self._loop is _running_loop()


@contextmanager
def without_waiting() -> Iterator[None]:
    """Reads in this block return what is saved, and wait for no backlog."""
    token = _impatient.set(True)
    try:
        yield
    finally:
        _impatient.reset(token)


def overlapping(key: str, since: float) -> Backlog | None:
    """The backlog of the last run to write `key`, if it has had any `since` this time."""
    backlog = _latest.get().get(key)
    if backlog is None or _inside_write.get() or _impatient.get():
        return None
    return backlog if backlog.is_pending(since) or backlog._changed >= since else None


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None
