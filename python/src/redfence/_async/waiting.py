"""How a task waits for a response, and for the end of a lease."""

from __future__ import annotations

import asyncio
from asyncio import sleep
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from .._http.exchange import Exchange
from .._http.polling import ready
from .._http.wait_checks import slices
from .._leases.grant import Grant
from .._leases.internals import tenure_of
from .._leases.tenure import VOLUNTARY
from .._runtime.deadline import now
from .._runtime.threads import in_own_thread

__all__ = [
    "AsyncBlock",
    "AsyncWaitable",
    "cancellations",
    "complete",
    "run_blocking",
    "sleep",
    "stopped_loop",
    "together",
]

run_blocking = in_own_thread


def stopped_loop() -> asyncio.AbstractEventLoop | None:
    """The event loop that cannot run while the caller waits. A task's wait stops none."""
    return None


def cancellations() -> int:
    """How often the running task was cancelled, or 0 on Python 3.10.

    Compare it with an earlier count, because a failed `TaskGroup` of Python 3.11 or 3.12 can leave it raised.
    """
    cancelling: Callable[[], int] = getattr(asyncio.current_task(), "cancelling", int)
    return cancelling()


async def complete(exchange: Exchange) -> None:
    """Runs an exchange to its end."""
    exchange.advance()
    while exchange.need is not None:
        if exchange.need == "lookup":
            await in_own_thread(exchange.look_up)
            exchange.advance()
        else:
            exchange.advance(not await _becomes_ready(exchange))


async def _becomes_ready(exchange: Exchange) -> bool:
    for part in slices(exchange.timeout):
        if await _ready(exchange.fileno(), exchange.need == "write", part):
            return True
    return False


class AsyncWaitable(Grant):
    """A lease whose end a task can wait for."""

    async def lost(self) -> str:
        """Waits until the lock is lost or released, and returns the reason."""
        if self.held:
            ended = asyncio.Event()
            with self._listening(_on_this_loop(ended.set)):
                await ended.wait()
        return self.lost_reason or "released"


class AsyncBlock:
    """An open `async with` block. Its task is cancelled when the lease is lost."""

    def __init__(self, lease: Grant) -> None:
        self._task = asyncio.current_task()
        self._tenure = tenure_of(lease)
        self._cancelled = False
        self._earlier_cancellations = cancellations()
        self._listener = _on_this_loop(self._cancel)
        self._tenure.listen(self._listener)

    def leave(self, kind: type[BaseException] | None) -> bool:
        """Ends the block. Returns whether the work raised an exception of its own."""
        self._tenure.listeners.remove(self._listener)
        task, self._task = self._task, None
        del self._listener
        if self._cancelled and task is not None:
            others = task.uncancel() if hasattr(task, "uncancel") else 0
            if kind is asyncio.CancelledError and others <= self._earlier_cancellations:
                return False
        return kind is not None

    def _cancel(self) -> None:
        if self._tenure.writes:
            return
        if self._task is not None and not self._cancelled and self._tenure.reason not in VOLUNTARY:
            self._cancelled = self._task.cancel()


def _on_this_loop(action: Callable[[], object]) -> Callable[[], None]:
    loop = asyncio.get_running_loop()

    def schedule() -> None:
        # The loop may have been closed.
        with suppress(RuntimeError):
            loop.call_soon_threadsafe(action)

    return schedule


async def _ready(descriptor: int, writing: bool, timeout: float) -> bool:
    loop = asyncio.get_running_loop()
    woken: asyncio.Future[bool] = loop.create_future()

    def wake(is_ready: bool) -> None:
        if not woken.done():
            woken.set_result(is_ready)

    try:
        (loop.add_writer if writing else loop.add_reader)(descriptor, wake, True)
    except NotImplementedError:
        return await _poll(descriptor, writing, timeout)
    timer = loop.call_later(timeout, wake, False)
    try:
        return await woken or bool(ready({descriptor: writing}, 0))
    finally:
        timer.cancel()
        (loop.remove_writer if writing else loop.remove_reader)(descriptor)


async def _poll(descriptor: int, writing: bool, timeout: float) -> bool:
    """For the default event loop of Windows, which cannot watch descriptors."""
    until, pause = now() + timeout, 0.001
    while now() < until:
        await sleep(pause)
        if ready({descriptor: writing}, 0):
            return True
        pause = min(2 * pause, 0.05)
    return False


async def together(calls: Sequence[Callable[[], Awaitable[None]]]) -> None:
    """Runs the calls at once, and raises the first error after all have ended."""
    for result in await asyncio.gather(*[call() for call in calls], return_exceptions=True):
        if result is not None:
            raise result
