"""Fails a task whose function has not returned in time, even if that function blocks its worker."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NoReturn

from .._leases.internals import end_lease, endpoint_of, tenure_of
from .._leases.runs import Run
from .._runtime.deadline import now
from . import cleanup
from .claim import ClaimGrant


class MaxHold:
    """The time limit of a task's function. At its end the claim is lost, and `fail` is called once, from any thread."""

    def __init__(self, claim: ClaimGrant, seconds: float, fail: Callable[[], None]) -> None:
        self.seconds = seconds
        self._claim = claim
        self._fail = fail
        self._has_failed = threading.Lock()
        self._tenure = tenure_of(claim)
        self._tenure.listen(self.is_over)

    @contextmanager
    def counting(self) -> Iterator[None]:
        """Surrounds the user's code. The worker's own requests are not limited."""
        tenure = self._tenure
        before = tenure.hold_until
        tenure.hold_until = now() + self.seconds
        self._claim._run = Run(tenure.hold_until)
        try:
            with self._claim._run.running():
                yield
        finally:
            self.is_over()
            tenure.hold_until = max(before, tenure.hold_until)

    def is_over(self) -> bool:
        """Whether the limit has ended the claim."""
        is_over = self._tenure.ended() == "max_hold"
        if is_over and self._has_failed.acquire(blocking=False):
            self.release_updates()
            self._fail()
        return is_over

    def release_updates(self) -> None:
        """If the user's code is still running, releases the locks of its updates."""
        run = self._claim._run
        if run is None or run.has_ended:
            return
        for lease in run.abandon():
            end_lease(lease, "released")
            if not tenure_of(lease).is_offered:
                cleanup.release(endpoint_of(lease), tenure_of(lease).path)

    def explain(self) -> str:
        """The task's error at the end of the limit."""
        reason = f"the function did not return within max_hold ({self.seconds:g} s)"
        locks = self._claim._run.own_locks() if self._claim._run else []
        if not locks:
            return reason
        names = ", ".join(map(repr, locks))
        return f"{reason}; a lock that it took itself stays held while it runs, up to that lock's max_hold: {names}"

    def expire(self) -> NoReturn:
        """Raises `ClaimLost`, for a caller that has waited for the whole time."""
        end_lease(self._claim, "max_hold")
        raise self._claim._lost(self._claim.lost_reason or "max_hold")
