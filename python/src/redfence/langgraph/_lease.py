"""Carries the lease of a run from `exclusive` to `FencedSaver`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from langchain_core.runnables import RunnableConfig

from .._leases.grant import Grant

# LangGraph omits keys that start with `__pregel_` from checkpoints and from stream output.
LEASE = "__pregel_redfence_lease"
_THREAD = "__pregel_redfence_thread"

_updating: ContextVar[RunnableConfig | None] = ContextVar("redfence_updating", default=None)


def with_lease(config: RunnableConfig | None, thread: str, lease: Grant) -> RunnableConfig:
    """Returns a copy of `config` that carries the lease on `thread`."""
    config = config or {}
    return {**config, "configurable": {**config.get("configurable", {}), LEASE: lease, _THREAD: thread}}


@contextmanager
def updating(config: RunnableConfig) -> Iterator[None]:
    """Keeps the lease in `config` visible during a state update, which drops the config after its first write."""
    token = _updating.set(config)
    try:
        yield
    finally:
        _updating.reset(token)


def lease_on(thread: str, config: RunnableConfig | None) -> Grant | None:
    """Returns the caller's lease on `thread`. A node may pass its config on to another thread."""
    for source in (config, _updating.get()):
        values = (source or {}).get("configurable", {})
        lease: Grant | None = values.get(LEASE)
        if lease is not None and values.get(_THREAD, thread) == thread:
            return lease
    return None
