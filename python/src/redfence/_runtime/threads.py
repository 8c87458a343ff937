"""Threads, and the contexts that they run in."""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar, copy_context
from typing import TypeVar

T = TypeVar("T")

_probe: ContextVar[object] = ContextVar("redfence probe")


async def in_own_thread(work: Callable[[], T]) -> T:
    """As `asyncio.to_thread`, but never waits for a thread of the loop's pool, which lock waiters can fill."""
    executor = ThreadPoolExecutor(1, "redfence call")
    try:
        return await asyncio.get_running_loop().run_in_executor(executor, copy_context().run, work)
    finally:
        executor.shutdown(wait=False)


def runs_in_context_of_thread() -> bool:
    """Whether the caller's context is the copy that its thread got at its start, as in free-threaded Python."""
    if not getattr(sys.flags, "thread_inherit_context", False):
        return False
    # No public call returns the running context, so this looks whether a change shows in the thread's own.
    copied = getattr(threading.current_thread(), "_context", None)
    mark = object()
    _probe.set(mark)
    return copied is not None and copied.get(_probe) is mark
