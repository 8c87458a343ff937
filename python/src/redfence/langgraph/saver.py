"""A checkpoint saver that rejects the writes of outdated runs."""

from __future__ import annotations

import asyncio
import copy
import functools
import inspect
import time
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Sequence
from typing import Any
from urllib.parse import quote

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import (
    BaseCheckpointSaver,
    ChannelVersions,
    Checkpoint,
    CheckpointMetadata,
    CheckpointTuple,
)
from langgraph.checkpoint.serde.base import SerializerProtocol

from .. import Client
from .._runtime.deadline import now
from ._async.versions import AsyncVersions
from ._backlog import POLL_INTERVAL, overlapping
from ._conflict import CheckpointConflict
from ._lease import lease_on
from ._sync.versions import Versions
from ._writer import FenceOnly, Tracked, Writer, attach, from_node, from_run, thread_of, tracked, writer_of


class FencedSaver(BaseCheckpointSaver[Any]):
    """Wraps a saver, and rejects the checkpoints and pending writes of outdated runs.

    A write raises `CheckpointConflict` if another run has written to the thread since this run read it. Under
    `exclusive`, it raises `LeaseLost` once the lock is lost. Reads return what the inner saver holds, and all other
    methods and attributes are those of the inner saver.

    The check is not atomic with the inner saver's write, so a write that has passed it can still arrive late.
    Only writers that use `FencedSaver` with the same shared memory and `prefix` are detected.

    A checkpoint costs two requests, and a task's result one. A read waits up to 5 s for the background writes of a run
    in the same process, so an interrupt can be resumed inside its stream. If that stream writes again, the two runs
    conflict.
    """

    def __init__(self, inner: BaseCheckpointSaver[Any], client: Client, *, prefix: str = "checkpoints/") -> None:
        self.inner = inner
        self._versions = Versions(client.blocking)
        self._async_versions = AsyncVersions(client.asynchronous)
        self._prefix = prefix
        self.__class__ = _extended(type(self), type(inner))  # type: ignore[arg-type]

    def get_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        """Returns the inner saver's checkpoint, and notes the thread's version for later writes."""
        since, may_wait = now(), _may_wait(config)
        self._versions.note(writer := self._begin(config), config)
        if may_wait and (backlog := overlapping(self._key(thread_of(config)), since)) and not backlog.needs_this_thread():
            while backlog.is_pending(since):
                time.sleep(POLL_INTERVAL)
            self._versions.note(writer := self._begin(config), config)
        return _tracking(self.inner.get_tuple(config), writer, config)

    async def aget_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        """As `get_tuple`."""
        since, may_wait = now(), _may_wait(config)
        await self._async_versions.note(writer := self._begin(config), config)
        if may_wait and (backlog := overlapping(self._key(thread_of(config)), since)):
            while backlog.is_pending(since):
                await asyncio.sleep(POLL_INTERVAL)
            await self._async_versions.note(writer := self._begin(config), config)
        return _tracking(await self.inner.aget_tuple(config), writer, config)

    def put(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> RunnableConfig:
        """Saves a checkpoint, or raises `CheckpointConflict` or `LeaseLost`."""
        writer = self._writer(config, FenceOnly if from_node(config) else Writer)
        with writer.writing(config, checkpoint["id"]), writer.turn:
            self._versions.advance(writer, config)
            saved = self.inner.put(config, checkpoint, metadata, new_versions)
            self._versions.advance(writer, config)
        return tracked(saved, writer) if isinstance(config, Tracked) else saved

    async def aput(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> RunnableConfig:
        """As `put`."""
        writer = self._writer(config, FenceOnly if from_node(config) else Writer)
        with writer.writing(config, checkpoint["id"]):
            async with writer.async_turn:
                await self._async_versions.advance(writer, config)
                saved = await self.inner.aput(config, checkpoint, metadata, new_versions)
                await self._async_versions.advance(writer, config)
        return tracked(saved, writer) if isinstance(config, Tracked) else saved

    def put_writes(
        self, config: RunnableConfig, writes: Sequence[tuple[str, Any]], task_id: str, task_path: str = ""
    ) -> None:
        """Saves the result of a task, or raises `CheckpointConflict` or `LeaseLost`."""
        writer = self._writer(config, FenceOnly)
        with writer.writing(config), writer.turn:
            self._versions.advance(writer, config)
            self.inner.put_writes(config, writes, task_id, *_if_accepted(self.inner.put_writes, task_path))

    async def aput_writes(
        self, config: RunnableConfig, writes: Sequence[tuple[str, Any]], task_id: str, task_path: str = ""
    ) -> None:
        """As `put_writes`."""
        writer = self._writer(config, FenceOnly)
        with writer.writing(config):
            async with writer.async_turn:
                await self._async_versions.advance(writer, config)
                await self.inner.aput_writes(config, writes, task_id, *_if_accepted(self.inner.aput_writes, task_path))

    def delete_thread(self, thread_id: str) -> None:
        """Deletes all checkpoints of a thread. A run in progress fails at its next write."""
        self._versions.forget(self._key(str(thread_id)))
        self.inner.delete_thread(thread_id)

    async def adelete_thread(self, thread_id: str) -> None:
        """As `delete_thread`."""
        await self._async_versions.forget(self._key(str(thread_id)))
        await self.inner.adelete_thread(thread_id)

    def _key(self, thread: str) -> str:
        return f"{self._prefix}{quote(thread, safe='')}/"

    def _begin(self, config: RunnableConfig) -> Writer:
        """The writer for what follows a read. Until it has noted the version, it expects an unwritten thread."""
        key = self._key(thread_of(config))
        if from_node(config) or (not from_run(config) and config["configurable"].get("checkpoint_id")):
            return FenceOnly(key, None)
        writer = Writer(key, 0)
        if from_run(config):
            attach(config, writer)
        return writer

    def _writer(self, config: RunnableConfig, otherwise: type[Writer]) -> Writer:
        key, writer = self._key(thread_of(config)), writer_of(config)
        return writer if writer is not None and writer.key == key else otherwise(key, None)

    def __getattr__(self, name: str) -> Any:
        if name == "inner" or name.startswith("__"):
            raise AttributeError(name)
        return getattr(self.inner, name)

    @property
    def serde(self) -> SerializerProtocol:
        """As the inner saver."""
        return self.inner.serde

    @serde.setter
    def serde(self, serde: SerializerProtocol) -> None:
        self.inner.serde = serde

    @property
    def config_specs(self) -> list[Any]:
        """As the inner saver."""
        return self.inner.config_specs

    def list(self, config: RunnableConfig | None, **kwargs: Any) -> Iterator[CheckpointTuple]:
        """As the inner saver."""
        return self.inner.list(config, **kwargs)

    def alist(self, config: RunnableConfig | None, **kwargs: Any) -> AsyncIterator[CheckpointTuple]:
        """As `list`."""
        return self.inner.alist(config, **kwargs)

    def get_delta_channel_history(self, **kwargs: Any) -> Any:
        """As the inner saver. The inherited method would call `get_tuple`, and so hide a conflict."""
        return self.inner.get_delta_channel_history(**kwargs)

    async def aget_delta_channel_history(self, **kwargs: Any) -> Any:
        """As `get_delta_channel_history`."""
        return await self.inner.aget_delta_channel_history(**kwargs)

    def get_next_version(self, current: Any, channel: None) -> Any:
        """As the inner saver."""
        return self.inner.get_next_version(current, channel)

    def with_allowlist(self, extra_allowlist: Collection[tuple[str, ...]]) -> FencedSaver:
        """As the inner saver."""
        inner = self.inner.with_allowlist(extra_allowlist)
        if inner is self.inner:
            return self
        clone = copy.copy(self)
        clone.inner = inner
        return clone


def _may_wait(config: RunnableConfig) -> bool:
    """A run must not wait for its own writes, and a lock holder need not wait for its predecessor's."""
    return writer_of(config) is None and not from_node(config) and lease_on(thread_of(config), config) is None


def _tracking(found: CheckpointTuple | None, writer: Writer, config: RunnableConfig) -> CheckpointTuple | None:
    """Outside a run, the result of a read carries the writer."""
    if found is None or isinstance(writer, FenceOnly) or from_run(config):
        return found
    return found._replace(config=tracked(found.config, writer))


def _if_accepted(put_writes: Callable[..., Any], task_path: str) -> tuple[str, ...]:
    """LangGraph supports savers whose `put_writes` predates `task_path`."""
    try:
        inspect.signature(put_writes).bind("config", "writes", "task_id", task_path)
    except TypeError:
        return ()
    return (task_path,)


@functools.cache
def _extended(wrapper: type[FencedSaver], inner: type) -> type[FencedSaver]:
    """Adds the optional methods that `inner` implements, such as `prune`.

    LangGraph detects a capability by whether the saver's class overrides the method.
    """
    methods = {
        name: _forwarding(default)
        for name, default in inspect.getmembers(BaseCheckpointSaver, inspect.isfunction)
        if not name.startswith("_")
        and getattr(wrapper, name) is default
        and getattr(inner, name, default) is not default
    }
    return type(wrapper.__name__, (wrapper,), methods) if methods else wrapper


def _forwarding(method: Callable[..., Any]) -> Callable[..., Any]:
    def forward(self: FencedSaver, *args: Any, **kwargs: Any) -> Any:
        return getattr(self.inner, method.__name__)(*args, **kwargs)

    async def aforward(self: FencedSaver, *args: Any, **kwargs: Any) -> Any:
        return await forward(self, *args, **kwargs)

    return functools.wraps(method)(aforward if inspect.iscoroutinefunction(method) else forward)
