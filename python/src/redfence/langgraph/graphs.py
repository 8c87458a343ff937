"""Graphs that work on a thread one run at a time."""

from __future__ import annotations

import copy
from collections.abc import AsyncGenerator, AsyncIterator, Generator, Iterator
from contextlib import aclosing, asynccontextmanager, closing, contextmanager, nullcontext
from typing import Any

from langchain_core.runnables import Runnable, RunnableConfig, ensure_config
from langgraph.pregel import Pregel
from langgraph.pregel.protocol import PregelProtocol

from .. import Client
from .._leases.grant import Grant
from . import _lease
from ._premise import UPDATE, Premise
from ._streams import Relay, closed_when_idle

LEASE = _lease.LEASE
"""The key in `config["configurable"]` at which a node finds the lease of its run."""


def exclusive(
    graph: Any,
    client: Client,
    *,
    wait: float | None = 60,
    ttl: float = 10,
    prefix: str = "threads/",
    idle: float | None = 60,
    max_hold: float | None = None,
) -> ExclusiveGraph:
    """Wraps a compiled graph so that each thread has one run at a time.

    Every method that runs the graph or updates its state holds the lock `prefix` + `thread_id`, and raises `Busy`
    after waiting `wait` seconds for it. A run whose lock is lost raises `LeaseLost`; an async one is cancelled at once.
    A stream that is not read for `idle` seconds is closed, and raises `LeaseLost` if read again; `None` sets no limit.
    A run loses its lock after `max_hold` seconds, so that one that hangs frees its thread. Default: the server's limit.
    A stream that is closed or dropped, or a task that is cancelled, stops its run and releases the lock.

    The thread's state is read when an input arrives, and again under the lock. If it has moved on in between:

    - An answer by interrupt ID runs if every interrupt that it names is still open.
    - Any other `Command`, or `None`, raises `CheckpointConflict`. So does an answer without an ID that arrives before
      its question is saved.
    - `update_state` and `bulk_update_state` raise it only if a run has left the thread unfinished, as at an interrupt.
    - A new input runs without a check. So does `None` or an update with a `checkpoint_id`, which branches from there.

    An answer by ID that arrives after its interrupt has closed is ignored, unless LangGraph would apply it to another
    question: a later one of the same node or its subgraph, or one of a task that the state does not show, as in a graph
    that a tool calls. It then raises `CheckpointConflict`, unless the input answers that question too.

    Two cases cannot be detected, because the ID still counts as open: older versions of LangGraph give all questions of
    a node one ID, and a node that fails after an answer keeps that interrupt. Continue a failed run with `None`. With
    one question per node, neither case can misdirect an answer.

    An exclusive subgraph shares the lock of its parent. Otherwise the lock is not reentrant.
    """
    return ExclusiveGraph(graph, client, prefix, {"wait": wait, "ttl": ttl, "max_hold": max_hold}, idle=idle)


class ExclusiveGraph(Runnable[Any, Any]):
    """Made by `exclusive`. Has all methods of the graph; those that do not write are not locked."""

    def __init__(
        self, graph: Any, client: Client, prefix: str, terms: dict[str, Any], *, idle: float | None = 60
    ) -> None:
        if idle is not None and not idle > 0:
            raise ValueError(f"idle must be a positive number of seconds or None, not {idle!r}")
        self._graph = graph
        self._client = client
        self._prefix = prefix
        self._terms = terms
        self._idle = idle

    def invoke(self, input: Any, config: RunnableConfig | None = None, **kwargs: Any) -> Any:
        """Runs the graph under the lock of its thread."""
        with self._locked(input, config) as locked:
            return self._graph.invoke(input, locked, **kwargs)

    async def ainvoke(self, input: Any, config: RunnableConfig | None = None, **kwargs: Any) -> Any:
        """As `invoke`."""
        async with self._alocked(input, config) as locked:
            return await self._graph.ainvoke(input, locked, **kwargs)

    def stream(self, input: Any, config: RunnableConfig | None = None, **kwargs: Any) -> Iterator[Any]:
        """Streams a run. Holds the lock from the first read until the iterator is exhausted, closed or idle."""

        def run() -> Generator[Any, None, None]:
            # Closing the graph's stream flushes its writes, which must precede the release.
            with self._locked(input, config) as locked, closing(self._graph.stream(input, locked, **kwargs)) as chunks:
                for chunk in chunks:
                    yield chunk
                    locked["configurable"][LEASE].check()

        yield from closed_when_idle(run(), self._idle)

    async def astream(self, input: Any, config: RunnableConfig | None = None, **kwargs: Any) -> AsyncIterator[Any]:
        """As `stream`."""

        async def run() -> AsyncGenerator[Any, None]:
            async with self._alocked(input, config) as locked:
                async with aclosing(self._graph.astream(input, locked, **kwargs)) as chunks:
                    async for chunk in chunks:
                        yield chunk
                        locked["configurable"][LEASE].check()

        async with aclosing(Relay(run(), self._idle)) as chunks:
            async for chunk in chunks:
                yield chunk

    def stream_events(self, *args: Any, **kwargs: Any) -> Any:
        """As the graph's method, locked like `stream`."""
        return self._event_source().stream_events(*args, **kwargs)

    def astream_events(self, *args: Any, **kwargs: Any) -> Any:
        """As the graph's method, locked like `astream`."""
        return self._event_source().astream_events(*args, **kwargs)

    def update_state(self, config: RunnableConfig, *args: Any, **kwargs: Any) -> RunnableConfig:
        """Changes the state under the lock of its thread."""
        return self._update(self._graph.update_state, config, *args, **kwargs)

    async def aupdate_state(self, config: RunnableConfig, *args: Any, **kwargs: Any) -> RunnableConfig:
        """As `update_state`."""
        return await self._aupdate(self._graph.aupdate_state, config, *args, **kwargs)

    def bulk_update_state(self, config: RunnableConfig, *args: Any, **kwargs: Any) -> RunnableConfig:
        """Applies several updates under one lease."""
        return self._update(self._graph.bulk_update_state, config, *args, **kwargs)

    async def abulk_update_state(self, config: RunnableConfig, *args: Any, **kwargs: Any) -> RunnableConfig:
        """As `bulk_update_state`."""
        return await self._aupdate(self._graph.abulk_update_state, config, *args, **kwargs)

    def with_config(self, config: RunnableConfig | None = None, **kwargs: Any) -> ExclusiveGraph:
        """As the graph's method. The result is exclusive too."""
        return self._around(self._graph.with_config(config, **kwargs))

    def copy(self, update: dict[str, Any] | None = None) -> ExclusiveGraph:
        """As the graph's method. The result is exclusive too."""
        return self._around(self._graph.copy(update))

    def validate(self) -> ExclusiveGraph:
        """As the graph's method. The result is exclusive too."""
        self._graph.validate()
        return self

    def __getattr__(self, name: str) -> Any:
        if name == "_graph" or name.startswith("__"):
            raise AttributeError(name)
        return getattr(self._graph, name)

    def __setattr__(self, name: str, value: Any) -> None:
        # Settings such as `step_timeout` and `checkpointer` take effect only on the graph itself.
        if not name.startswith("_") and name in getattr(vars(self).get("_graph"), "__dict__", ()):
            setattr(self._graph, name, value)
        else:
            super().__setattr__(name, value)

    def _around(self, graph: Any) -> ExclusiveGraph:
        clone = copy.copy(self)
        clone._graph = graph
        return clone

    def _event_source(self) -> Any:
        """A copy of the graph whose event methods call the locked `stream` and `astream`."""
        if not isinstance(self._graph, Pregel):
            return super()
        source = copy.copy(self._graph)
        vars(source).update(stream=self.stream, astream=self.astream)
        return source

    def _update(self, method: Any, config: RunnableConfig, /, *args: Any, **kwargs: Any) -> RunnableConfig:
        with self._locked(UPDATE, config) as locked, _lease.updating(locked):
            updated: RunnableConfig = method(locked, *args, **kwargs)
            return updated

    async def _aupdate(self, method: Any, config: RunnableConfig, /, *args: Any, **kwargs: Any) -> RunnableConfig:
        async with self._alocked(UPDATE, config) as locked:
            with _lease.updating(locked):
                updated: RunnableConfig = await method(locked, *args, **kwargs)
                return updated

    @contextmanager
    def _locked(self, input: Any, config: RunnableConfig | None) -> Iterator[RunnableConfig]:
        thread, config = self._resolve(config)
        shared = self._parents_lease(thread, config)
        premise = None if shared else Premise.of(self._graph, input, thread, config)
        before = premise.read() if premise else None
        with nullcontext(shared) if shared else self._client.lock(self._prefix + thread, **self._terms) as lease:
            if premise and before:
                premise.check(before, premise.read())
                lease.check()
            yield _lease.with_lease(config, thread, lease)

    @asynccontextmanager
    async def _alocked(self, input: Any, config: RunnableConfig | None) -> AsyncIterator[RunnableConfig]:
        thread, config = self._resolve(config)
        shared = self._parents_lease(thread, config)
        lock = nullcontext(shared) if shared else self._client.asynchronous.lock(self._prefix + thread, **self._terms)
        premise = None if shared else Premise.of(self._graph, input, thread, config)
        before = await premise.aread() if premise else None
        async with lock as lease:
            if premise and before:
                premise.check(before, await premise.aread())
                lease.check()
            yield _lease.with_lease(config, thread, lease)

    def _resolve(self, config: RunnableConfig | None) -> tuple[str, RunnableConfig]:
        """Finds the thread in the argument, the graph's config or the calling runnable's config, in that order."""
        sources: tuple[Any, ...] = (config or {}, getattr(self._graph, "config", None) or {}, ensure_config())
        values: dict[str, Any] = {}
        for source in sources:
            # In LangGraph 1.0, the `configurable` that carries the lease replaces those of the other sources.
            values = {**source.get("configurable", {}), **values}
            thread = source.get("thread_id", values.get("thread_id"))
            if thread is not None:
                return str(thread), {**(config or {}), "configurable": values}
        raise ValueError('an exclusive graph needs {"configurable": {"thread_id": ..}}')

    def _parents_lease(self, thread: str, config: RunnableConfig) -> Grant | None:
        """The lease on `thread`, if the caller is a node of a run that holds the same lock."""
        lease = _lease.lease_on(thread, config)
        if lease is None or lease.resource != self._prefix + thread:
            return None
        lease.check()
        return lease


def _from_graph(name: str) -> property:
    return property(lambda self: getattr(self._graph, name))


# `Runnable` has defaults for these, which `__getattr__` would not replace.
for _name in (
    "InputType",
    "OutputType",
    "config_schema",
    "config_specs",
    "get_config_jsonschema",
    "get_graph",
    "get_input_jsonschema",
    "get_input_schema",
    "get_name",
    "get_output_jsonschema",
    "get_output_schema",
):
    setattr(ExclusiveGraph, _name, _from_graph(_name))

# Lets a parent graph discover an exclusive subgraph, to draw it and to read its state.
PregelProtocol.register(ExclusiveGraph)
