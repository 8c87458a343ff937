"""One run of a worker's function, from its start to the end of its claim."""

# Written by make_sync.py from _async: change that.

from __future__ import annotations

import inspect
import logging
import sys
from asyncio import CancelledError
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from typing import Any

from .._leases import enclosing
from .._leases.internals import end_lease
from .._memory.entries import Erasure
from .._tasks.backoff import Failures
from .._tasks.max_hold import MaxHold
from .._tasks.returned_results import ResultKeys, split_results
from ..errors import Rejected, StaleClaim
from .shutdown import Shutdown

log = logging.getLogger("redfence")


@dataclass(frozen=True)
class Job:
    """What the workers of one call of `work` share."""

    queue: str
    function: Callable[[Any], Any]
    max_hold: float
    outlasts_exits: bool
    shutdown: Shutdown
    result_keys: ResultKeys
    failures: Failures


class Attempt:
    """Runs the function, and ends the claim."""

    def __init__(self, job: Job, claim: Any) -> None:
        self._job = job
        self._claim = claim
        self._hold = MaxHold(claim, job.max_hold, self._time_out)
        self._has_shutdown_begun = job.shutdown.watch()
        claim._is_shutting_down = self._is_shutting_down

    def run(self) -> None:
        """Completes or fails the task. An exception leaves that to the claim's block."""
        try:
            returned = self._job.shutdown.call(self._call, self._settle, self._hold)
            if not inspect.iscoroutine(returned):
                return self._complete(returned)
        except BaseException as error:
            failure = error
            self._hold.release_updates()
        else:
            returned.close()
            raise TypeError("an async function needs a queue of rf.asynchronous")
        if self._fails_only_the_task(failure):
            # The function may have turned its interruption into another error.
            self._job.shutdown.repeat_interruption()
            return self._fail(failure)
        if isinstance(failure, CancelledError):
            self._fail_if_exiting()
        raise failure

    def _call(self) -> Any:
        self._claim.check()
        spending = self._claim._spending
        with nullcontext() if spending is None else spending.running(self._is_shutting_down):
            return self._limited(self._job.function, self._claim)

    def _update(self, change: Callable[[Any], Any], old: Any) -> Any:
        """An update among the results is the user's code too, and can hang."""
        return self._job.shutdown.call_again(partial(self._limited, change, old), self._hold)

    def _limited(self, function: Callable[[Any], Any], argument: Any) -> Any:
        # Under `concurrency` the function has a thread or task of its own, which can outlast the claim's block.
        scope = enclosing.Block([self._claim])
        try:
            with self._hold.counting():
                return function(argument)
        finally:
            scope.end()

    def _settle(self) -> None:
        if self._claim._spending is not None:
            self._claim._spending.has_unknown_cost |= self._hold.is_over()
            self._claim._spending.settle()

    def _complete(self, returned: object) -> None:
        claim = self._claim
        if self._hold.is_over():
            self._hold.expire()
        try:
            values, updates = split_results(returned)
        except TypeError as error:
            return self._fail(error, is_permanent=True)
        # The function may have ended the claim itself.
        if claim._decided and not returned:
            return
        replaced = [key for key in values if claim._call(None).read_version(key) is None]
        limited = {key: partial(self._update, change) for key, change in updates.items()}
        try:
            claim.complete(values or None, updates=limited or None)
        except Erasure as error:
            # Another run would repeat the mistake, and pay for the work again.
            return self._fail(error, is_permanent=True)
        except Rejected as error:
            return self._fail(error, is_permanent=error.problem.get("reason") == "budget")
        self._job.result_keys.note(replaced)

    def _fails_only_the_task(self, error: BaseException) -> bool:
        if self._job.shutdown.is_interruption(error):
            return False
        if isinstance(error, CancelledError):
            # The loss of the claim cancels its block, whose end reports that.
            return not self._claim._block._cancelled
        if isinstance(error, SystemExit):
            return self._job.outlasts_exits
        # Each extension module that is written in Rust has its own class for a panic.
        return isinstance(error, Exception) or type(error).__name__ == "PanicException"

    def _is_shutting_down(self) -> bool:
        """A signal to the process group can kill the function's command before this process has handled it."""
        self._job.shutdown.await_handlers()
        return self._has_shutdown_begun()

    def _fail(self, error: BaseException, is_permanent: bool = False) -> None:
        claim = self._claim
        # Otherwise the end of the block would complete the task.
        claim._tried_to_decide = True
        if self._is_shutting_down():
            log.info("task %r of the queue %r has failed during a shutdown: %r", claim.task, self._job.queue, error)
            claim._interrupt()
            return
        # The end of the block reports a lost claim.
        if claim.held or not isinstance(error, StaleClaim):
            log.warning("task %r of the queue %r has failed", claim.task, self._job.queue, exc_info=error)
        if claim.held:
            claim._has_failed = True
            claim._fail_block(error, is_permanent)

    def _fail_if_exiting(self) -> None:
        """An exit in another asyncio task ends the event loop, and `asyncio.run` then cancels every function.

        That task may be this function's helper, so the task fails as it would if the worker were killed.
        """
        # Outside of an `except` clause, this is the exception that `asyncio.run` is handling.
        ending = sys.exc_info()[1]
        if isinstance(ending, SystemExit) and not self._job.shutdown.is_interruption(ending) and self._claim.held:
            end_lease(self._claim, "released")
            self._claim._fail_in_background(f"the event loop ended with SystemExit: {ending.code}")

    def _time_out(self) -> None:
        if self._has_shutdown_begun():
            self._claim._interrupt_in_background()
            return
        reason = self._hold.explain()
        log.warning("task %r of the queue %r has failed: %s", self._claim.task, self._job.queue, reason)
        self._claim._has_failed = True
        self._claim._fail_in_background(reason)
