"""A task queue: adding, claiming and listing its tasks."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, overload

from .._leases import enclosing
from .._leases.arguments import check_wait
from .._leases.grant import milliseconds
from .._leases.internals import mark_as_workers
from .._runtime.polling import Poll
from .._tasks import cleanup
from .._tasks.backoff import MAX_PAUSE, Backoff, Failures
from .._tasks.returned_results import ResultKeys
from .._tasks.status import DeadTask, OpenTask, TaskStatus, open_task, task_status
from ..errors import (
    Rejected,
    StaleClaim,
    from_blob,
    to_blob,
)
from .attempt import AsyncJob
from .budgets import AsyncBudget
from .claims import AsyncClaim
from .entering import covers_caller, enterable
from .long_polls import AsyncLongPoll
from .mutating import mutate
from .pool import AsyncPool
from .shutdown import AsyncShutdown
from .transport import AsyncTransport, path, process_name
from .values import AsyncValues
from .waiting import sleep
from .worker import AsyncWorker, StopFlag

Results = Mapping[str, Any] | None


class AsyncTasks:
    """Tasks that are each done once. Those of a worker that died are claimed again.

    Repeating a call with its `idempotency_key` within 10 minutes returns the first result.
    """

    def __init__(self, transport: AsyncTransport, name: str, memory: AsyncValues[Any] | None = None) -> None:
        self.transport = transport
        self.name = name
        self._memory = memory

    async def add(
        self,
        task: str,
        payload: str | bytes = b"",
        *,
        max_attempts: int | None = None,
        delay: float = 0,
        idempotency_key: str | None = None,
    ) -> bool:
        """Adds a task. False if there was one of this name before, done or not.

        After `max_attempts` claims that expired or were given back, it moves to `dead`. It can first be claimed after
        `delay` seconds.
        """
        if not isinstance(task, str):
            raise TypeError(f"pass the task's name first, and then its payload; a {type(task).__name__} is no name")
        if not isinstance(payload, (str, bytes, bytearray)):
            kind = type(payload).__name__
            raise TypeError(f"payload must be str or bytes, not {kind}; use json.dumps or model_dump_json")
        payload = payload.encode() if isinstance(payload, str) else payload
        body = {"task": task, "payload": to_blob(payload), "delay_ms": milliseconds("delay", delay)}
        if max_attempts is not None:
            body["max_attempts"] = max_attempts
        answer = await mutate(self.transport, path("tasks", self.name), body, idempotency_key)
        return bool(answer.json()["added"])

    async def work(
        self,
        function: Callable[[AsyncClaim], Results | Awaitable[Results]],
        *,
        budget: AsyncBudget | None = None,
        reserve: int | None = None,
        forever: bool = False,
        stop: StopFlag | None = None,
        holder: str | None = None,
        lease: float = 60,
        max_hold: float = 86_400,
        concurrency: int | None = None,
        grace: float = 0,
        max_pause: float = MAX_PAUSE,
    ) -> int:
        """Calls `function` with the claim of one task after another, until none is open. Returns how many it completed.

        The function returns the task's results, as a dict by memory key; a value that is itself a function updates its
        key. They are written in the transaction that completes the task. If the function raises, the error is logged
        and kept with the task, which is tried again after a backoff. The claim is renewed meanwhile; if this process
        dies, the task is free again after `lease` seconds. A run that lasts over `max_hold` seconds fails its task,
        and the locks of its updates are released. A lock that it took itself keeps its own `max_hold`.

        With `concurrency`, it works on that many tasks at once, in threads or asyncio tasks of their own. The workers
        then also go on after a function has called `sys.exit` with an error.

        With a `budget`, each run first reserves `reserve`, and waits while too little is left. It is charged what the
        function states with `claim.spend`, or else the whole reservation. While tasks keep failing, a worker pauses
        between them for up to `max_pause` seconds; 0 turns that off.

        With `forever`, it waits for new tasks. Once the event `stop` is set, it returns after the current task. Ctrl-C,
        SIGTERM and a cancellation interrupt the function, and give its task back without using an attempt. After
        SIGTERM, the function first has `grace` seconds to finish. If it fails after a signal, that uses no attempt.

        **Failures.** A task is dead at once if the function returns a budget's key, an update that changes a value's
        kind, or anything but `None` or a dict of JSON values, models or bytes. A function that kills its process, as by
        running out of memory, uses an attempt of every running task, so run such work in child processes. If a
        coroutine awaits something that was cancelled, only its task fails; on Python 3.10, that needs `concurrency`.
        Any other exception that does not derive from `Exception` fails the task, and ends this call.

        **Costs.** The wait for a budget does not count toward `max_hold`. A run that exceeds `max_hold` is charged its
        reservation, or its stated cost if that is higher. A killed worker's reservation is charged once its task is
        claimed again, cancelled or dead. The reservation is also charged if an outage keeps the cost from being
        recorded, or if the task is cancelled and that charge comes first.

        **Pauses.** Under `concurrency`, each worker counts failures and pauses for itself. A task that is given back
        without using an attempt counts as failed. A failure does not count if it is permanent, or if that task also
        failed before this call last completed one. Only backoff, `max_attempts` and the budget then bound its retries.
        A call remembers the last 10,000 failed tasks that it has seen.

        **Hung functions.** `max_hold` also limits an update among the results. At `max_hold`, a coroutine is cancelled.
        Under `concurrency` it is abandoned 5 s later, although `asyncio.run` waits for it, and a blocking function's
        thread is abandoned at once. That thread does not delay the program's exit. The threads of an executor do, such
        as those of `asyncio.to_thread` or of LangGraph's parallel branches, so give such calls their own timeout.

        After `max_hold`, or once its function is abandoned at a shutdown, a call of `update(lock=True)`, `get_or_fill`
        or `update_file` that holds or awaits its lock raises `LeaseLost`. The lock of a later call lasts one TTL, and
        no reservation of a key is renewed. This covers a thread that has the function's context variables, or that
        passes `lease=claim`. Until then, a hung update holds its lock, and the tasks that wait for it can fail with it.
        So if many tasks update one key, call the model first, and return the update as a result.

        **Signals.** A blocking worker first writes a result that its function has returned. A second SIGTERM ends the
        grace period, and a further signal while tasks are being given back ends the program as a kill does. Calls on
        one event loop share the longest `grace`. A forked child has the handlers that the program had before this call.

        If the program has its own handler for a signal, that handler decides. One that returns interrupts nothing and
        excuses no failure, nor does `stop`; so start commands with `start_new_session=True`, out of the reach of
        Ctrl-C. A signal reaches only the main thread, so give `stop` to a call in another. After `cancel()` of a
        worker's asyncio task, wait for that task, or its claims can stay held until they expire.

        **Exits.** `sys.exit` with `None`, 0, 130 or 143 uses no attempt, and ends all workers of this call. Another
        code fails the task, except after a signal. An exit in another asyncio task, such as one of `gather`, ends the
        whole event loop, and with an error code fails every running task.
        """
        if not callable(function):
            raise TypeError(f"function must be callable, not {type(function).__name__}")
        if milliseconds("lease", lease) < 1000:
            raise Rejected(f"lease must be at least 1 second, so that it can be renewed, not {lease!r}")
        if (budget is None) != (reserve is None):
            raise Rejected("pass budget and reserve together: reserve is the most that one task can cost")
        if budget is not None and not isinstance(budget, AsyncBudget):
            raise TypeError(f"budget must come from budget() of the same kind of client, not be {budget!r}")
        _check_max_hold(max_hold)
        milliseconds("grace", grace)
        milliseconds("max_pause", max_pause)
        if concurrency is not None and (type(concurrency) is not int or concurrency < 1):
            raise Rejected(f"concurrency must be a whole number of at least 1, not {concurrency!r}")
        holder = process_name() if holder is None else holder
        shutdown = AsyncShutdown(grace) if concurrency is None else AsyncPool(grace)
        outlasts_exits = concurrency is not None
        job = AsyncJob(self.name, function, max_hold, outlasts_exits, shutdown, ResultKeys(self.name), Failures())
        new_worker = partial(AsyncWorker, self, job, holder, lease, budget, reserve or 0, forever, stop)
        workers = [new_worker(Backoff(max_pause)) for _ in range(concurrency or 1)]
        await shutdown.run([worker.run for worker in workers])
        return sum(worker.completed for worker in workers)

    async def status(self, task: str) -> TaskStatus | None:
        """A task's state, attempts and last error. `None` if it was never added, or was cancelled or purged."""
        answer = await self.transport.call_again("GET", path("tasks", self.name, "status"), params={"task": task})
        return None if answer.status_code == 204 else task_status(answer.json())

    async def wait(self, task: str, *, timeout: float | None = None) -> TaskStatus:
        """Waits until a task is completed or dead, and returns its status. Read its results from shared memory.

        Raises `TimeoutError` after `timeout` seconds, and `LookupError` if there is no such task.
        """
        check_wait(timeout, "timeout")
        poll = Poll(timeout, f"the task {task!r} did not end")
        while True:
            status = await self.status(task)
            if status is None:
                raise LookupError(f"the task {task!r} was never added to {self.name!r}, or was cancelled or purged")
            if status.state in ("completed", "dead"):
                return status
            await sleep(poll.next_pause())

    async def cancel(self, task: str, *, idempotency_key: str | None = None) -> bool:
        """Deletes a task that is waiting, claimed or dead. False if there is no such task, or it is completed.

        A result of its claim is then refused, and its name can be added again.
        """
        answer = await mutate(self.transport, path("tasks", self.name, "cancel"), {"task": task}, idempotency_key)
        return bool(answer.json()["cancelled"])

    async def open_tasks(self) -> int:
        """How many tasks are waiting, or claimed and not completed."""
        return int((await self.transport.call_again("GET", path("tasks", self.name))).json()["open"])

    async def list_open(self, *, after: str | None = None, page_size: int = 100) -> AsyncIterator[OpenTask]:
        """The tasks that are waiting or claimed, in the order of their names. Pages are fetched as they are needed."""
        params: dict[str, str | int] = {"limit": page_size}
        if after is not None:
            params["after"] = after
        while True:
            answer = await self.transport.call_again("GET", path("tasks", self.name, "open"), params=params)
            page = answer.json()
            for task in page["tasks"]:
                yield open_task(task)
            if page.get("next") is None:
                return
            params["after"] = page["next"]

    @overload
    @enterable
    async def claim(self, holder: str, lease: float = 60, *, wait: None, max_hold: float = ...) -> AsyncClaim: ...

    @overload
    @enterable
    async def claim(
        self,
        holder: str,
        lease: float = 60,
        *,
        wait: float | None = ...,
        max_hold: float = ...,
        respect_backoff: bool = ...,
        idempotency_key: str | None = None,
    ) -> AsyncClaim | None: ...

    @enterable
    @covers_caller
    async def claim(
        self,
        holder: str,
        lease: float = 60,
        *,
        wait: float | None = 0,
        max_hold: float = 86_400,
        respect_backoff: bool = False,
        idempotency_key: str | None = None,
    ) -> AsyncClaim | None:
        """Takes a task for `lease` seconds. Returns `None` if none becomes free in `wait` seconds; `None` has no limit.

        A task whose block has raised is backing off. It is taken early when `wait` is over, so that a loop which ends
        at `None` drains its queue, unless `respect_backoff` is set.

        In an `async with` block the claim is renewed, for at most `max_hold` seconds. A call that is repeated with
        its `idempotency_key` extends the first claim; if that has ended, its `held` is false.
        """
        ms = milliseconds("lease", lease)
        poll = AsyncLongPoll(self.transport, wait, idempotency_key)
        _check_max_hold(max_hold)
        claim = await self._claim(holder, ms, poll, max_hold, respect_backoff)
        # The result of a call with the caller's idempotency key can be minutes old.
        if claim is not None and idempotency_key is not None:
            with suppress(StaleClaim):
                await claim.extend(lease)
        if claim is not None:
            enclosing.hold(claim)
        return claim

    async def _claim_for_worker(
        self, holder: str, lease: float, wait: float, check: Callable[[], None] | None = None
    ) -> AsyncClaim | None:
        poll = AsyncLongPoll(self.transport, wait, None, check)
        claim = await self._claim(holder, milliseconds("lease", lease), poll, 86_400, True)
        if claim is not None:
            mark_as_workers(claim)
        return claim

    async def _claim(
        self, holder: str, ms: int, poll: AsyncLongPoll, max_hold: float, respect_backoff: bool
    ) -> AsyncClaim | None:
        while True:
            body = {"holder": holder, "claim_ms": ms, "lease": True}
            body["respect_backoff"] = respect_backoff or not poll.is_last
            withdraw = partial(cleanup.withdraw_claim, self.transport.endpoint, path("tasks", self.name), body)
            answer = await poll.send(path("tasks", self.name, "claim"), body, withdraw)
            if answer.status_code != 204:
                claimed = answer.json()
                # The reply to the first send was lost, and its claim has ended since.
                if "payload" not in claimed and not poll.has_callers_key:
                    continue
                return AsyncClaim(self.transport, self.name, self._memory, claimed, poll.sent, ms, max_hold)
            if not await poll.continues():
                return None

    async def dead(self) -> AsyncIterator[DeadTask]:
        """The tasks that have used up their attempts."""
        params: dict[str, str] = {}
        while True:
            answer = await self.transport.call_again("GET", path("tasks", self.name, "dead"), params=params)
            page = answer.json()
            for task in page["tasks"]:
                yield DeadTask(task["task"], from_blob(task["payload"]), task["attempts"], task.get("error"))
            if page.get("next") is None:
                return
            params["after"] = page["next"]

    async def retry(self, task: str, *, idempotency_key: str | None = None) -> bool:
        """Gives a dead task its attempts again. False if it is not dead.

        The count of attempts is rounded down to a multiple of `max_attempts`, so a task that has used all of its three
        attempts continues with attempt 4.
        """
        answer = await mutate(self.transport, path("tasks", self.name, "retry"), {"task": task}, idempotency_key)
        return bool(answer.json()["retried"])

    async def purge(self, age: float = 0, *, dead: bool = False) -> int:
        """Deletes the tasks that were completed, or that died, at least `age` seconds ago. Returns their number.

        Their names can then be added again. This works in batches, so some may be deleted before an error.
        """
        body, purged = {"age_ms": milliseconds("age", age), "dead": dead}, 0
        while True:
            answer = await mutate(self.transport, path("tasks", self.name, "purge"), body, None)
            batch = answer.json()
            purged += int(batch["purged"])
            if not batch["more"]:
                return purged


def _check_max_hold(max_hold: float) -> None:
    if max_hold is None:
        raise TypeError("max_hold must be a number of seconds, not None; omit it for the default of 24 hours")
    if not max_hold > 0:
        raise Rejected(f"max_hold must be a positive number of seconds, not {max_hold!r}")
