"""One run of a worker's function, from its start to the end of its claim."""

# Written by make_sync.py from _async: change that.

from __future__ import annotations

import inspect
import logging
from asyncio import CancelledError
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from .._fencing import read_versions
from .._max_hold import MaxHold
from .._returned_results import ResultKeys, split_results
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


class Attempt:
    """Its maximum hold counts from its creation."""

    def __init__(self, job: Job, claim: Any) -> None:
        self._job = job
        self._claim = claim
        self._hold = MaxHold(claim, job.max_hold, self._time_out)

    def run(self) -> None:
        """Completes or fails the task. An exception leaves that to the claim's block."""
        try:
            returned = self._job.shutdown.call(self._call, self._settle, self._hold)
            if not inspect.iscoroutine(returned):
                return self._complete(returned)
        except BaseException as error:
            if not self._fails_only_the_task(error):
                raise
            return self._fail(error)
        returned.close()
        raise TypeError("an async function needs a queue of rf.asynchronous")

    def _call(self) -> Any:
        self._claim.check()
        if self._claim._spending is not None:
            self._claim._spending.has_begun = True
        return self._job.function(self._claim)

    def _settle(self) -> None:
        if self._claim._spending is not None:
            self._claim._spending.has_hung = self._hold.is_over()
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
        replaced = [key for key in values if read_versions(claim).required(key) is None]
        try:
            claim.complete(values or None, updates=updates or None)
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

    def _fail(self, error: BaseException, is_permanent: bool = False) -> None:
        claim = self._claim
        # Otherwise the end of the block would complete the task.
        claim._tried_to_decide = True
        # The end of the block reports a lost claim.
        if claim.held or not isinstance(error, StaleClaim):
            log.warning("task %r of the queue %r has failed", claim.task, self._job.queue, exc_info=error)
        if claim.held:
            claim._has_failed = True
            claim._fail_block(error, is_permanent)

    def _time_out(self) -> None:
        reason = f"the function did not return within max_hold ({self._job.max_hold:g} s)"
        log.warning("task %r of the queue %r has failed: %s", self._claim.task, self._job.queue, reason)
        self._claim._has_failed = True
        self._claim._fail_in_background(reason)
