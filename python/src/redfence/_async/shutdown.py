"""How a worker in the calling task is interrupted, and waits for its cleanup."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from typing import Any
from weakref import WeakKeyDictionary

from .._http.endpoint import Endpoint
from .._runtime.threads import in_own_thread
from .._tasks.cleanup import running as running_cleanups
from .._tasks.max_hold import MaxHold
from .._tasks.signals import Signals, Stopped, raise_now
from .waiting import cancellations


async def finish_cleanup(endpoint: Endpoint) -> None:
    """Waits until the interrupted calls of a client are cleaned up."""
    for thread in running_cleanups(endpoint):
        await in_own_thread(thread.join)


class AsyncShutdown:
    """SIGTERM ends the event loop with `SystemExit`. `asyncio.run` then cancels its workers, as after Ctrl-C."""

    def __init__(self, grace: float) -> None:
        self._grace = grace
        self._watcher = _watchers.setdefault(asyncio.get_running_loop(), _Watcher())
        self._earlier_cancellations = 0

    async def run(self, workers: Sequence[Callable[[], Awaitable[None]]]) -> None:
        """Runs the workers to their end."""
        with self._watcher.watching():
            try:
                await self._run_all(workers)
                self.check()
            except Stopped:
                # The loop ends once its other workers have finished, and the program must not go on meanwhile.
                self.repeat_interruption()
                await asyncio.Event().wait()

    async def call(
        self, function: Callable[[], Awaitable[Any]], cleanup: Callable[[], Awaitable[None]], hold: MaxHold
    ) -> Any:
        """Runs a task's function, and then `cleanup`. The end of `hold` cancels it, as any loss of the claim does."""
        try:
            self.check()
            return await function()
        finally:
            await cleanup()

    async def call_again(self, function: Callable[[], Awaitable[Any]], hold: MaxHold) -> Any:
        """Runs further code of a task whose function has returned."""
        return await function()

    def repeat_interruption(self) -> None:
        """Cancels the worker again after a signal, in case that its function has swallowed the cancellation."""
        was_cancelled = cancellations() > self._earlier_cancellations
        if self._watcher.has_ended_loop or (was_cancelled and self._watcher.signals.was_received):
            raise asyncio.CancelledError

    def watch(self) -> Callable[[], bool]:
        """Returns a function that tells whether a signal has begun a shutdown since this call."""
        return self._watcher.signals.watch()

    def await_handlers(self) -> None:
        """The event loop's thread runs its signal handlers before any other code."""

    def holding_claim(self) -> AbstractContextManager[None]:
        """Surrounds the work on one task, which delays the exit for the grace period."""
        self._earlier_cancellations = cancellations()
        return self._watcher.delaying(self._grace)

    def interruptible(self) -> AbstractContextManager[None]:
        """A task can be cancelled at every `await`."""
        return nullcontext()

    def check(self) -> None:
        """Ends the worker after a signal."""
        self.repeat_interruption()
        if self._watcher.is_draining:
            raise Stopped

    def is_interruption(self, error: BaseException | None) -> bool:
        """Whether this exception ends the worker without using an attempt."""
        if isinstance(error, asyncio.CancelledError):
            return self._watcher.has_ended_loop or self._is_cancelled()
        return self._watcher.signals.is_shutdown(error)

    async def _run_all(self, workers: Sequence[Callable[[], Awaitable[None]]]) -> None:
        [worker] = workers
        await worker()

    def _is_cancelled(self) -> bool:
        """Whether the worker itself was cancelled, and not something that it has awaited. Python 3.10 cannot tell."""
        return not hasattr(asyncio.Task, "cancelling") or cancellations() > self._earlier_cancellations


class _Watcher:
    """The signal handlers that the workers of one event loop share."""

    def __init__(self) -> None:
        self.signals = Signals()
        self.is_draining = False
        self.has_ended_loop = False
        self._users = 0
        self._handlers = ExitStack()
        # One for each claim that is held.
        self._grace_periods: list[float] = []
        self._postponed: BaseException | None = None

    @contextmanager
    def watching(self) -> Iterator[None]:
        loop = asyncio.get_running_loop()
        if self._users == 0:
            self.signals = Signals()
            self.is_draining = self._postponed is not None
            self.has_ended_loop = False
            handling = self.signals.handling
            self._handlers.enter_context(handling(signal.SIGINT, raise_now))
            self._handlers.enter_context(
                handling(signal.SIGTERM, lambda error: loop.call_soon_threadsafe(self._terminate, error))
            )
        self._users += 1
        try:
            yield
        finally:
            self._users -= 1
            if self._users == 0:
                self._handlers.close()

    @contextmanager
    def delaying(self, grace: float) -> Iterator[None]:
        loop = asyncio.get_running_loop()
        self._grace_periods.append(grace)
        try:
            yield
        finally:
            self._grace_periods.remove(grace)
            if self._postponed is not None and not any(self._grace_periods):
                loop.call_soon(self._exit)

    def _terminate(self, error: BaseException) -> None:
        grace = max(self._grace_periods, default=0.0)
        self._postponed = error
        if self.is_draining or not grace:
            self._exit()
        self.is_draining = True
        asyncio.get_running_loop().call_later(grace, self._exit)

    def _exit(self) -> None:
        error = self._postponed
        self._postponed = None
        if error is not None:
            self.has_ended_loop = True
            raise error


_watchers: WeakKeyDictionary[asyncio.AbstractEventLoop, _Watcher] = WeakKeyDictionary()
