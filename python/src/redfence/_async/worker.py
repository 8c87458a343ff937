"""The loop of a worker, built from the calls of a queue and a budget."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from ..errors import Exceeded, RedfenceError, StaleClaim, _is_transient
from .settled import settled
from .shutdown import WORKER_INTERRUPTIONS, AsyncShutdown, finish_cleanup
from .spending import AsyncBudgetLike, AsyncSpending
from .transport import AsyncTransport
from .waiting import sleep

# How long a worker waits for a task or a budget before it looks whether it should go on.
WAIT = 2.0

# Likewise for a worker that only a signal ends. It then looks for the reservations of dead workers.
FOREVER_WAIT = 25.0

# The pause after a transient error.
RETRY_PAUSE = 1.0

log = logging.getLogger("redfence")


class StopFlag(Protocol):
    """An event of `threading`, `multiprocessing` or `asyncio`."""

    def is_set(self) -> bool: ...


class AsyncQueueLike(Protocol):
    """What a worker needs of a task queue."""

    name: str
    transport: AsyncTransport

    async def open_tasks(self) -> int: ...

    async def _claim_for_worker(self, holder: str, lease: float, wait: float) -> Any: ...


@dataclass
class AsyncWorker:
    """One call. See the queue's `work` for the fields."""

    tasks: AsyncQueueLike
    function: Callable[[Any], Any | Awaitable[Any]]
    holder: str
    lease: float
    budget: AsyncBudgetLike | None
    amount: int
    forever: bool
    stop: StopFlag | None
    _shutdown: AsyncShutdown = field(default_factory=AsyncShutdown)
    _completed: int = 0

    async def run(self) -> int:
        """Returns how many tasks it has completed."""
        with self._shutdown.watching():
            try:
                while not self._is_stopped() and await self._step():
                    pass
            finally:
                await finish_cleanup(self.tasks.transport.endpoint)
        return self._completed

    def _is_stopped(self) -> bool:
        self._shutdown.check()
        return self.stop is not None and self.stop.is_set()

    async def _step(self) -> bool:
        """Returns False once the queue is empty."""
        try:
            claim = await self.tasks._claim_for_worker(self.holder, self.lease, 0)
            while claim is None and not self._is_stopped():
                wait = FOREVER_WAIT if self.forever and self.stop is None else WAIT
                with self._shutdown.interruptible():
                    if await self._is_finished():
                        return False
                    claim = await self.tasks._claim_for_worker(self.holder, self.lease, wait)
            if claim is not None:
                await self._work_on(claim)
        except StaleClaim as loss:
            causes = "was cancelled, went to another worker, or could not be renewed in the store"
            log.warning("a task of the queue %r %s: %s", self.tasks.name, causes, loss)
        except RedfenceError as error:
            # A server that has never answered probably has another address.
            if not _is_transient(error) or self.tasks.transport.endpoint.last_answer is None:
                raise
            log.warning("the worker of the queue %r continues after an error: %s", self.tasks.name, error)
            with self._shutdown.interruptible():
                await sleep(RETRY_PAUSE)
        return True

    async def _is_finished(self) -> bool:
        # Counting reads the whole index, so only an idle worker does it.
        is_empty = not self.forever and await self.tasks.open_tasks() == 0
        if self.budget is not None:
            await _charge_dead_workers(self.budget)
        return is_empty

    async def _work_on(self, claim: Any) -> None:
        claim._interruptions = WORKER_INTERRUPTIONS
        async with claim:
            try:
                if await self._reserve(claim):
                    await self._attempt(claim)
            except Exception:
                # This is no fault of the task.
                await claim._interrupt()
                raise

    async def _reserve(self, claim: Any) -> bool:
        """Waits for the budget. If the worker is stopped first, gives the task back and returns False."""
        wait = 0.0
        while self.budget is not None and claim._spending is None:
            try:
                with self._shutdown.interruptible():
                    reservation = await self.budget._reserve(self.amount, wait, None, claim.id)
                    claim._spending = AsyncSpending(self.budget, reservation)
            except Exceeded as refusal:
                if not wait:
                    log.warning("task %r waits for the budget %r: %s", claim.task, self.budget.name, refusal)
                wait = WAIT
                claim.check()
                if self._is_stopped():
                    await claim._interrupt()
                    return False
        return True

    async def _attempt(self, claim: Any) -> None:
        try:
            results = await self._call(claim)
        except Exception as error:
            return await self._fail(claim, error)
        if inspect.iscoroutine(results):
            results.close()
            raise TypeError("an async function needs a queue of rf.asynchronous")
        try:
            await _complete(claim, {} if results is None else results)
        except Exception as error:
            return await self._fail(claim, error)
        self._completed += claim._is_completed

    async def _call(self, claim: Any) -> Any:
        try:
            claim.check()
            with self._shutdown.interruptible():
                if claim._spending is not None:
                    claim._spending.has_begun = True
                return await settled(self.function(claim))
        finally:
            if claim._spending is not None:
                await claim._spending.settle()

    async def _fail(self, claim: Any, error: Exception) -> None:
        self._completed += claim._is_completed
        # Otherwise the end of the block would complete the task.
        claim._tried_to_decide = True
        # The end of the block reports a lost claim.
        if claim.held or not isinstance(error, StaleClaim):
            log.warning("task %r of the queue %r has failed", claim.task, self.tasks.name, exc_info=error)
        if claim.held:
            await claim._fail_block(error)


async def _complete(claim: Any, results: object) -> None:
    if not isinstance(results, Mapping):
        raise TypeError(f"the function must return a dict by memory key or None, not {type(results).__name__}")
    # The function may have ended the claim itself.
    if claim._decided and not results:
        return
    updates = {key: change for key, change in results.items() if callable(change)}
    values = {key: value for key, value in results.items() if key not in updates}
    await claim.complete(values or None, updates=updates or None)


async def _charge_dead_workers(budget: AsyncBudgetLike) -> None:
    try:
        await budget.account()
    except RedfenceError as error:
        if error.problem.get("code") != "forbidden":
            raise
