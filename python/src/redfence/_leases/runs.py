"""Ties locks to the run of a worker's function that takes them.

An update's lock and reservation protect only that update, so they end with the run's maximum hold, or when the
run is abandoned. A lock that the program took itself may still be in use, and is only reported.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial

from .._runtime.deadline import now
from ..errors import LeaseLost
from .grant import Grant
from .tenure import Tenure

_current: ContextVar[Run | None] = ContextVar("redfence run", default=None)


class Run:
    """One run of a task's function, or of an update among its results."""

    def __init__(self, until: float) -> None:
        self.has_ended = False
        self._until = until
        self._tenures: set[Tenure] = set()

    @contextmanager
    def running(self) -> Iterator[None]:
        """Surrounds the user's code. If that raises, its helper may still hang in an update, so the limit stays."""
        token = _current.set(self)
        try:
            yield
            if not self.is_overdue():
                self._until = math.inf
        finally:
            self.has_ended = True
            # The garbage collector closes an abandoned coroutine in another context.
            with suppress(ValueError):
                _current.reset(token)

    def is_overdue(self) -> bool:
        """Whether the maximum hold is over."""
        return now() >= self._until

    def note_lease(self, tenure: Tenure) -> None:
        """Remembers a lease until it ends."""
        self._tenures.add(tenure)
        tenure.listen(partial(self._tenures.discard, tenure))

    def abandon(self) -> list[Grant]:
        """Ends the limit now. Returns the leases of the run's updates, for the caller to release."""
        self._until = -math.inf
        leases = [tenure.lease() for tenure in self._tenures.copy() if tenure.is_overdue is not None]
        return [lease for lease in leases if isinstance(lease, Grant) and lease.held]

    def own_locks(self) -> list[str]:
        """The names of the locks that the program has taken itself, and still holds."""
        return sorted({tenure.resource for tenure in self._tenures.copy() if tenure.is_overdue is None})


class UpdateLimit:
    """What a run's maximum hold means for one update. Outside of a run, it limits nothing."""

    def __init__(self, run: Run | None) -> None:
        self._run = run
        self._began_overdue = self.is_overdue()

    def is_overdue(self) -> bool:
        """Whether the update's lock and reservations are no longer renewed."""
        return self._run is not None and self._run.is_overdue()

    def apply_to(self, lease: Grant) -> None:
        """Limits a lock that the update has just acquired. Raises `LeaseLost` if the limit passed during the call."""
        if self._run is None:
            return
        lease._tenure.is_overdue = self.is_overdue
        self._run.note_lease(lease._tenure)
        if self.is_overdue() and not self._began_overdue:
            raise self.loss(lease)

    def loss(self, lease: Grant) -> LeaseLost:
        """The error of an update that the limit has ended."""
        why = "its task's function has exceeded max_hold, or was interrupted"
        return LeaseLost(f"the update under the lock on {lease.resource!r} was not applied: {why}", reason="max_hold")


def current_run(*of_claims: Run | None) -> Run | None:
    """The run that the caller is part of: that of its claim, or else that of its context.

    An asyncio task can inherit a function's context, and outlive the function. It is then part of no run.
    """
    for run in (*of_claims, _current.get()):
        if run is not None and not run.has_ended:
            return run
    return None
