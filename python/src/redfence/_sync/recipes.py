"""Budgets and tasks: what agents do with shared memory."""

# Written by make_sync.py from _async: change that.

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from types import TracebackType
from typing import Any, cast

from .. import _outcomes
from .._exchange import Response
from .._fork import this_process
from .._grant import milliseconds
from ..errors import AboveReservation, RedfenceError, Settled, Unknown, from_blob, to_blob
from .transport import Transport, path


@dataclass(frozen=True)
class Account:
    """How a budget stands."""

    limit: int
    spent: int
    reserved: int
    available: int


@dataclass(frozen=True)
class DeadTask:
    """A task that has used up its attempts."""

    task: str
    payload: bytes
    attempts: int


@dataclass(frozen=True)
class OpenTask:
    """A task that is waiting or claimed."""

    task: str
    payload: bytes
    claims: int
    """How often it was claimed."""
    claimed: bool
    """Whether the latest claim is still in force."""
    holder: str | None
    """The holder of the latest claim, even an expired one. `None` if there is none, or it was given back."""
    claimed_until: float | None
    """When the claim of `holder` expires or expired, in Unix seconds."""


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
        answer = _mutate(self.transport, path("budgets", self.name), {"limit": limit}, idempotency_key, "PUT")
        return _account(answer)

    def account(self) -> Account:
        """How it stands."""
        return Account(**(self.transport.call_again("GET", path("budgets", self.name))).json())

    def reserve(self, amount: int, *, idempotency_key: str | None = None) -> Reservation:
        """Takes the most that something can cost, before it is spent. Raises `Exceeded` if that is not left."""
        answer = _mutate(self.transport, path("budgets", self.name, "reserve"), {"amount": amount}, idempotency_key)
        return Reservation(self, answer.json())

    def settle_abandoned(self, age: float, *, idempotency_key: str | None = None) -> Account:
        """Counts reservations as spent that are older than this many seconds: their spenders have died."""
        body = {"age_ms": milliseconds("age", age)}
        answer = _mutate(self.transport, path("budgets", self.name, "settle-abandoned"), body, idempotency_key)
        return _account(answer)


class Reservation:
    """What was taken from a budget. At the end of its `with` block it counts as spent, unless it was settled."""

    def __init__(self, budget: Budget, reserved: dict[str, Any]) -> None:
        self._budget = budget
        self._reserved = reserved
        self.amount: int = reserved["amount"]
        self.settled = False
        self._in_doubt = False
        self._spender = this_process()

    def settle(self, spent: int, *, idempotency_key: str | None = None) -> Account:
        """Says what it did cost. The rest is available again."""
        body = {"reservation": self._reserved, "spent": spent}
        budget = self._budget
        try:
            answer = _mutate(budget.transport, path("budgets", budget.name, "settle"), body, idempotency_key)
        except (AboveReservation, Settled):
            self.settled = True
            raise
        except Unknown:
            self._in_doubt = True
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
            self.settle(self.amount)
        except RedfenceError:
            # The amount stays reserved, and the error of the work says more.
            if kind is None:
                raise


class Tasks:
    """Tasks that are each done once. Those of a worker that died are claimed again.

    Repeating a call with its `idempotency_key` within 10 minutes returns the first result.
    """

    def __init__(self, transport: Transport, name: str) -> None:
        self.transport = transport
        self.name = name

    def add(
        self,
        task: str,
        payload: str | bytes = b"",
        *,
        max_attempts: int | None = None,
        idempotency_key: str | None = None,
    ) -> bool:
        """Adds a task. False if there was one of this name before, done or not.

        After `max_attempts` claims that expired or were given back, it moves to `dead`.
        """
        payload = payload.encode() if isinstance(payload, str) else payload
        body = {"task": task, "payload": to_blob(payload)}
        if max_attempts is not None:
            body["max_attempts"] = max_attempts
        answer = _mutate(self.transport, path("tasks", self.name), body, idempotency_key)
        return bool(answer.json()["added"])

    def open_tasks(self) -> int:
        """How many tasks are waiting, or claimed and not completed."""
        return int((self.transport.call_again("GET", path("tasks", self.name))).json()["open"])

    def list_open(self, *, after: str | None = None, page_size: int = 100) -> Iterator[OpenTask]:
        """The tasks that are waiting or claimed, in the order of their names. Pages are fetched as they are needed."""
        params: dict[str, str | int] = {"limit": page_size}
        if after is not None:
            params["after"] = after
        while True:
            answer = self.transport.call_again("GET", path("tasks", self.name, "open"), params=params)
            page = answer.json()
            for each in page["tasks"]:
                yield _open_task(each)
            if page.get("next") is None:
                return
            params["after"] = page["next"]

    def claim(self, holder: str, lease: float = 60, *, idempotency_key: str | None = None) -> Claim | None:
        """Takes a task for this many seconds, if one is free."""
        body = {"holder": holder, "claim_ms": milliseconds("lease", lease)}
        answer = _mutate(self.transport, path("tasks", self.name, "claim"), body, idempotency_key)
        return None if answer.status_code == 204 else Claim(self, answer.json())

    def dead(self) -> Iterator[DeadTask]:
        """The tasks that have used up their attempts."""
        params: dict[str, str] = {}
        while True:
            answer = self.transport.call_again("GET", path("tasks", self.name, "dead"), params=params)
            page = answer.json()
            for each in page["tasks"]:
                yield DeadTask(each["task"], from_blob(each["payload"]), each["attempts"])
            if page.get("next") is None:
                return
            params["after"] = page["next"]

    def retry(self, task: str, *, idempotency_key: str | None = None) -> bool:
        """Gives a dead task its attempts again. False if it is not dead."""
        answer = _mutate(self.transport, path("tasks", self.name, "retry"), {"task": task}, idempotency_key)
        return bool(answer.json()["retried"])

    def purge(self, age: float = 0, *, dead: bool = False) -> int:
        """Deletes the tasks that were completed, or that died, at least `age` seconds ago. Returns their number.

        Their names can then be added again. This works in batches, so some may be deleted before an error.
        """
        body, purged = {"age_ms": milliseconds("age", age), "dead": dead}, 0
        while True:
            answer = _mutate(self.transport, path("tasks", self.name, "purge"), body, None)
            batch = answer.json()
            purged += int(batch["purged"])
            if not batch["more"]:
                return purged


class Claim:
    """A task to work on until its claim ends."""

    def __init__(self, tasks: Tasks, claimed: dict[str, Any]) -> None:
        self._tasks = tasks
        self.task: str = claimed["task"]
        self.payload: bytes = from_blob(claimed["payload"])
        self.number: int = claimed["number"]
        """Rises with each claim of the task. Pass it to whatever the work writes to."""

    def complete(self, *, idempotency_key: str | None = None) -> None:
        """Says that the task is done. Raises `StaleClaim` if another has claimed it: this work must not count."""
        self._say("complete", idempotency_key)

    def give_back(self, *, idempotency_key: str | None = None) -> None:
        """Lets others claim the task."""
        self._say("give-back", idempotency_key)

    def extend(self, lease: float, *, idempotency_key: str | None = None) -> None:
        """Lets the claim live for this many seconds from now."""
        self._say("extend", idempotency_key, claim_ms=milliseconds("lease", lease))

    def _say(self, what: str, key: str | None, **more: int) -> None:
        body = {"task": self.task, "number": self.number, **more}
        _mutate(self._tasks.transport, path("tasks", self._tasks.name, what), body, key)


def _mutate(transport: Transport, target: str, body: Any, key: str | None, method: str = "POST") -> Response:
    return transport.call_again(method, target, json=body, mutation=_outcomes.recipe(key))


def _open_task(listed: dict[str, Any]) -> OpenTask:
    until = listed.get("claimed_until_ms")
    return OpenTask(
        task=listed["task"],
        payload=from_blob(listed["payload"]),
        claims=listed["claims"],
        claimed=listed["claimed"],
        holder=listed.get("holder"),
        claimed_until=None if until is None else until / 1000,
    )


def _account(answer: Response) -> Account:
    return cast(Account, None) if answer.status_code == 204 else Account(**answer.json())
