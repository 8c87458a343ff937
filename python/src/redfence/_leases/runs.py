"""Ties locks to the run of a worker's function that takes them.

An update's lock and reservation protect only that update, so their renewal ends with the run's maximum hold. A lock
that the program took itself may still be in use, and is only reported.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial

from .._deadline import now
from .._tenure import Tenure

_current: ContextVar[Run | None] = ContextVar("redfence run", default=None)


class Run:
    """One run of a task's function, or of an update among its results."""

    def __init__(self, until: float) -> None:
        self.has_ended_in_time = False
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
            self.has_ended_in_time = not self.is_overdue()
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

    def own_locks(self) -> list[str]:
        """The names of the locks that the program has taken itself, and still holds."""
        return sorted({tenure.resource for tenure in self._tenures.copy() if tenure.is_overdue is None})


def current_run(*of_claims: Run | None) -> Run | None:
    """The run that the caller is part of. A thread without the function's context is known only by its claim.

    An asyncio task can inherit that context, and outlive the function. It is then part of no run.
    """
    runs = (_current.get(), *of_claims)
    return next((run for run in runs if run is not None and not run.has_ended_in_time), None)
