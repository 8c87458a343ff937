"""Runs blocking work for a task without the event loop's thread pool, which lock waiters can fill."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from typing import TypeVar

T = TypeVar("T")


async def in_own_thread(work: Callable[[], T]) -> T:
    """As `asyncio.to_thread`, but never waits for a free thread."""
    executor = ThreadPoolExecutor(1, "redfence call")
    try:
        return await asyncio.get_running_loop().run_in_executor(executor, copy_context().run, work)
    finally:
        executor.shutdown(wait=False)
