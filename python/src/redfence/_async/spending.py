"""A worker's reservation for one run of its function."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Protocol

from ..errors import RedfenceError, Rejected, Settled

log = logging.getLogger("redfence")


class AsyncReservationLike(Protocol):
    """What a worker needs of a reservation."""

    amount: int
    settled: bool

    async def settle(self, spent: int) -> object: ...


class AsyncBudgetLike(Protocol):
    """What a worker needs of a budget."""

    name: str

    async def account(self) -> object: ...

    async def _reserve(
        self, amount: int, wait: float | None, key: str | None, claim: str | None
    ) -> AsyncReservationLike: ...


class AsyncSpending:
    """Charges what the function states, or else the whole reservation."""

    def __init__(self, budget: AsyncBudgetLike, reservation: AsyncReservationLike) -> None:
        self.has_begun = False
        """Until then, nothing can have been spent."""
        self.has_unknown_cost = False
        """A call has hung, or its cost was refused, so at least the reservation is charged."""
        self.is_cut_short = False
        """The function has begun, and has neither returned nor failed, so at least the reservation is charged."""
        self._budget = budget
        self._reservation = reservation
        self._stated: int | None = None
        self._charged = 0

    @contextmanager
    def running(self, is_shutting_down: Callable[[], bool]) -> Iterator[None]:
        """Surrounds the function."""
        self.has_begun = True
        self.is_cut_short = True
        try:
            yield
        except Exception:
            # The function may have turned its interruption into another error.
            self.is_cut_short = is_shutting_down()
            raise
        self.is_cut_short = False

    def add(self, amount: int) -> None:
        """States a cost."""
        if not isinstance(amount, int) or amount < 0:
            self.has_unknown_cost = True
            detail = f"amount must be a whole number of at least 0, not {amount!r}"
            raise Rejected(f"{detail}; this run is charged at least its reservation")
        self._stated = (self._stated or 0) + amount

    async def settle(self) -> None:
        """Records what is not yet charged. After a failure, the end of the claim charges the whole reservation."""
        unstated = self._reservation.amount if self.has_begun else 0
        cost = unstated if self._stated is None else self._stated
        if self.has_unknown_cost or self.is_cut_short:
            cost = max(cost, unstated)
        try:
            await self._charge(cost)
        except RedfenceError as error:
            self._charged = max(cost, self._reservation.amount)
            self._reservation.settled = True
            log.warning("a cost of %d may be missing from the budget %r: %s", cost, self._budget.name, error)

    async def _charge(self, cost: int) -> None:
        if not self._reservation.settled:
            try:
                self._charged = cost
                await self._reservation.settle(cost)
            except Settled:
                # The claim has ended, and the reservation was charged.
                self._charged = self._reservation.amount
        if (overrun := cost - self._charged) > 0:
            self._charged = cost
            empty = await self._budget._reserve(0, 0, None, None)
            await empty.settle(overrun)
