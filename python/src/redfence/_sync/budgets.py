"""Budgets, and reservations from them."""

# Written by make_sync.py from _async: change that.

from __future__ import annotations

from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Any, cast

from .._http import outcomes
from .._http.exchange import Response
from .._leases.grant import milliseconds
from .._runtime.fork import this_process
from .._tasks import cleanup
from .._tasks.account import Account
from ..errors import (
    AboveReservation,
    Exceeded,
    RedfenceError,
    Rejected,
    Settled,
    Unavailable,
    Unknown,
)
from .long_polls import LongPoll
from .mutating import mutate
from .transport import Transport, path


class Budget:
    """A budget of tokens, requests or money that no number of spenders exceeds.

    Repeating a call with its `idempotency_key` within 10 minutes returns the first result. A client without the `read`
    right gets `None` instead of an `Account`.
    """

    def __init__(self, transport: Transport, name: str) -> None:
        self.transport = transport
        self.name = name

    def open(self, limit: int, *, idempotency_key: str | None = None) -> Account:
        """Sets the limit, and begins the budget if there is none."""
        body = {"limit": _whole(limit)}
        answer = mutate(self.transport, path("budgets", self.name), body, idempotency_key, "PUT")
        return _account(answer)

    def account(self) -> Account:
        """How it stands."""
        return Account(**(self.transport.call_again("GET", path("budgets", self.name))).json())

    def reserve(
        self, amount: int, *, wait: float | None = 0, idempotency_key: str | None = None
    ) -> Reservation:
        """Takes the most that something can cost, before it is spent.

        Raises `Exceeded` if that does not become available in `wait` seconds; `None` has no limit. Waiters have no
        order. If the call is cancelled, a reservation that it has made is refunded in the background, unless it has
        your `idempotency_key`.
        """
        return self._reserve(amount, wait, idempotency_key, None)

    def _reserve(self, amount: int, wait: float | None, key: str | None, claim: str | None) -> Reservation:
        """With the ID of a claim, the reservation is charged in full once that has ended."""
        poll = LongPoll(self.transport, wait, key)
        _whole(amount)
        body = {"amount": amount} if claim is None else {"amount": amount, "claim": claim}
        withdraw = partial(cleanup.withdraw_reservation, self.transport.endpoint, path("budgets", self.name), body)
        while True:
            try:
                answer = poll.send(path("budgets", self.name, "reserve"), body, withdraw)
                return Reservation(self, answer.json())
            except Exceeded:
                if not poll.continues():
                    raise
                # The store records every refusal, so a long wait only reads, if this client may.
                with suppress(Rejected):
                    while (self.account()).available < amount:
                        if not poll.continues():
                            raise

    def settle_abandoned(self, age: float, *, idempotency_key: str | None = None) -> Account:
        """Counts reservations as spent that are older than this many seconds: their spenders have died."""
        body = {"age_ms": milliseconds("age", age)}
        answer = mutate(self.transport, path("budgets", self.name, "settle-abandoned"), body, idempotency_key)
        return _account(answer)


class Reservation:
    """What was taken from a budget. At the end of its `with` block it counts as spent, unless it was settled."""

    def __init__(self, budget: Budget, reserved: dict[str, Any]) -> None:
        self._budget = budget
        self._reserved = reserved
        self.amount: int = reserved["amount"]
        self.settled = False
        self._in_doubt = False
        # What the end of the block charges, and whether in full.
        self._stated = (self.amount, True)
        self._spender = this_process()

    def settle(self, spent: int, *, in_full: bool = True, idempotency_key: str | None = None) -> Account:
        """Says what it did cost. The rest is available again.

        All of `spent` is counted, even beyond the reservation and the limit. With `in_full=False`, at most the
        reservation is, and more raises `AboveReservation`.

        A cancelled settlement is finished in the background. Closing the client, or exiting, waits for that.
        """
        body = {"reservation": self._reserved, "spent": _whole(spent), "in_full": in_full}
        transport = self._budget.transport
        target = path("budgets", self._budget.name, "settle")
        key = outcomes.checked(idempotency_key)
        try:
            answer = mutate(transport, target, body, key)
        except (AboveReservation, Settled):
            self.settled = True
            raise
        except Unknown:
            self._in_doubt = True
            raise
        except Unavailable:
            self._stated = (spent, in_full)
            raise
        except BaseException as error:
            if not isinstance(error, Exception):
                self.settled = True
                cleanup.send(transport.endpoint, target, body, key)
            raise
        self.settled = True
        return _account(answer)

    def __enter__(self) -> Reservation:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self.settled or self._in_doubt or self._spender != this_process():
            return
        try:
            spent, in_full = self._stated
            self.settle(spent, in_full=in_full)
        except RedfenceError:
            # The amount stays reserved, and the error of the work says more.
            if kind is None:
                raise


def _whole(amount: int) -> int:
    if isinstance(amount, float):
        raise Rejected(f"the amounts of a budget are integers, not {amount!r}; count money in cents or a smaller unit")
    return amount


def _account(answer: Response) -> Account:
    return cast(Account, None) if answer.status_code == 204 else Account(**answer.json())
