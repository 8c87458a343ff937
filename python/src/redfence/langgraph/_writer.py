"""Optimistic concurrency control for the writers of one LangGraph thread.

Each thread has one key in shared memory. Only its version and its fencing token matter. A writer notes
the version before it reads a checkpoint, and advances it by compare-and-set:

1. Before each write, so that an outdated writer never reaches the inner saver.
2. After each checkpoint. A rival that started between step 1 and the write has the current version but
   the previous checkpoint. Either this step fails or the rival's first write does.

If step 2 fails, the checkpoint is already stored. Its ID predates those of the rival, so it sorts
behind them. No step waits for another process, so a crash leaves nothing to recover.

The threads and tasks of one run share its writer. None waits for another's request, because a blocking
subgraph can stop the event loop on which that request is in flight. Instead, the step from each version has
one idempotency key, so whoever finds a step unfinished repeats it and learns its result.
"""

from __future__ import annotations

import asyncio
import os
import threading
from contextlib import AbstractContextManager, nullcontext
from typing import Any, cast

from langchain_core.runnables import RunnableConfig

from ._backlog import Backlog

_WRITER = "__pregel_redfence_writer"
_FILLED_BY_LANGGRAPH = frozenset({"tags", "metadata", "callbacks", "recursion_limit"})


class Writer:
    """One run or state update, and the last version that it saw. `None` accepts any version."""

    def __init__(self, key: str, version: int | None) -> None:
        self.key = key
        self.version = version
        self.last_expected = -1
        """The version from which the latest step began."""
        self._name = os.urandom(12).hex()
        self._backlog = Backlog()
        self._mutex = threading.Lock()
        # LangGraph submits writes concurrently. Taking turns keeps network delays from reordering them.
        self.turn = threading.Lock()
        self._async_turns: dict[asyncio.AbstractEventLoop, asyncio.Lock] = {}

    @property
    def async_turn(self) -> asyncio.Lock:
        """The equivalent of `turn` on the running event loop."""
        return self._async_turns.setdefault(asyncio.get_running_loop(), asyncio.Lock())

    def writing(self, config: RunnableConfig, checkpoint_id: str | None = None) -> AbstractContextManager[None]:
        """Makes readers in this process wait for a write of a run."""
        return nullcontext() if self.version is None else self._backlog.writing(self.key, config, checkpoint_id)

    def next_step(self) -> tuple[int, str]:
        """Begins or joins a compare-and-set. Returns the version to expect, and the idempotency key."""
        with self._mutex:
            assert self.version is not None
            self.last_expected = self.version
            return self.version, f"{self._name}-{self.version}"

    def saw(self, version: int) -> None:
        """Records the result of the first read or of a step. Results can arrive out of order."""
        with self._mutex:
            self.version = max(self.version or 0, version)

    def __reduce__(self) -> tuple[Any, ...]:
        # A pickled or deep-copied config no longer belongs to the run.
        return type(None), ()


class FenceOnly(Writer):
    """A write that may belong to a live run, whose version it must not invalidate. Only its lease is checked."""


class Tracked(dict[str, Any]):
    """A config for direct callers of the saver. It compares and serializes as a plain `dict`."""

    writer: Writer

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (dict(self),)


def tracked(config: RunnableConfig, writer: Writer) -> RunnableConfig:
    """Returns a copy of `config` in which `writer_of` finds `writer`."""
    copy = Tracked(config)
    copy.writer = writer
    return cast(RunnableConfig, copy)


def attach(config: RunnableConfig, writer: Writer) -> None:
    """Marks the config of a run in place.

    LangGraph copies the config for each run, and derives the config of every write from the one that
    it reads with. A return value cannot carry the mark: reading a new thread returns `None`.
    """
    config["configurable"][_WRITER] = writer


def writer_of(config: RunnableConfig) -> Writer | None:
    """Returns the writer set by `attach` or `tracked`."""
    writer: Writer | None = getattr(config, "writer", None) or config["configurable"].get(_WRITER)
    return writer


def thread_of(config: RunnableConfig) -> str:
    """The thread that a config names."""
    return str(config["configurable"]["thread_id"])


def from_run(config: RunnableConfig) -> bool:
    """Whether LangGraph prepared this config for a run or a state update."""
    return _FILLED_BY_LANGGRAPH <= config.keys()


def from_node(config: RunnableConfig) -> bool:
    """Whether this is the config of a node or a subgraph, which are part of their parent's run."""
    return "__pregel_task_id" in config["configurable"]
