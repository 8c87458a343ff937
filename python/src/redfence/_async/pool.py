"""Workers in tasks of their own, with one shutdown."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from .._signals import Stopped
from .shutdown import AsyncShutdown


class AsyncPool(AsyncShutdown):
    """The calling task only waits. Its cancellation, or the first error of a worker, cancels the workers."""

    def __init__(self, grace: float) -> None:
        super().__init__(grace)
        self._running = 0
        # Cancelling the calling task cancels this at once, before any worker runs again.
        self._ended: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()

    def check(self) -> None:
        """Also ends a worker whose function has swallowed its cancellation."""
        super().check()
        if self._running and self._ended.done():
            raise Stopped

    async def _run_all(self, workers: Sequence[Callable[[], Awaitable[None]]]) -> None:
        self._running = len(workers)
        tasks = [asyncio.create_task(self._run_one(worker)) for worker in workers]
        try:
            error = await self._ended
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        if error is not None:
            raise error

    async def _run_one(self, worker: Callable[[], Awaitable[None]]) -> None:
        try:
            with suppress(Stopped):
                await worker()
        except BaseException as error:
            # `SystemExit` must reach the caller, and would otherwise leave the event loop from here.
            if not self._watcher.is_draining:
                self._end(error)
        self._running -= 1
        if self._running == 0:
            self._end(None)

    def _end(self, error: BaseException | None) -> None:
        if not self._ended.done():
            self._ended.set_result(error)

    def _is_cancelled(self) -> bool:
        return self._ended.done()
