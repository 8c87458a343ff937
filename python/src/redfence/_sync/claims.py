"""A claim on a task: its renewal, its results and its end."""

# Written by make_sync.py from _async: change that.

from __future__ import annotations

import traceback
import weakref
from collections.abc import Callable, Mapping
from contextlib import suppress
from types import TracebackType
from typing import Any, cast

from .._http import outcomes
from .._leases import enclosing
from .._leases.blocks import current_worker, entered_in_generator
from .._leases.fencing import Leases, each, note_refusal, under
from .._leases.grant import milliseconds
from .._leases.internals import tenure_of
from .._leases.tenure import VOLUNTARY, deferring_losses
from .._memory.losses import combined
from .._runtime.deadline import now
from .._tasks import cleanup
from .._tasks.claim import ClaimGrant
from .._tasks.signals import is_shutdown
from ..errors import (
    Conflict,
    LeaseLost,
    NoQuorum,
    RedfenceError,
    Rejected,
    StaleClaim,
    Unknown,
)
from .results import Result, ResultsUpdate, given_results, note_results
from .shutdown import finish_cleanup
from .spending import Spending
from .transport import Transport, TurnHeaders, path
from .values import Values
from .waiting import Block, Waitable

# The server keeps less than this of an error.
MAX_ERROR_LENGTH = 1000


class Claim(ClaimGrant, Waitable):
    """A task to work on until its claim ends. In its block, writes to shared memory are refused after that.

    An `with` block renews the claim. Its end completes the task, and an exception gives the task back, unless
    the block has done either itself. `KeyboardInterrupt` uses no attempt, nor does an exit with the code `None`, 0, 130
    or 143. The end raises `ClaimLost` instead if another worker has claimed the task, or if the work has been told of a
    loss and so may have stopped early. In the second case, call `complete` in the block if the work is finished anyway.
    A lost claim is left to expire.
    """

    def __init__(
        self,
        transport: Transport,
        queue: str,
        memory: Values[Any] | None,
        claimed: dict[str, Any],
        sent: float,
        ms: int,
        max_hold: float,
    ) -> None:
        super().__init__(transport.heartbeats.get(), queue, sent, ms, claimed)
        self._transport = transport
        self._queue = queue
        self._memory = memory
        self._ms = ms
        self._max_hold = max_hold
        self._block: Block | None = None
        self._scope: enclosing.Block | None = None
        self._decided = False
        # After a rejected `complete` or `give_back`, the end of the block gives the task back.
        self._tried_to_decide = False
        self._completed_by_block = False
        self._is_completed = False
        self._spending: Spending | None = None
        # Whether this run counts toward its worker's backoff.
        self._has_failed = False
        # Whether a block that ends with this exception gives the task back without using an attempt.
        self._is_interruption: Callable[[BaseException | None], bool] = is_shutdown
        # Under `work`, whether a shutdown has begun since the claim. Its signal may be what makes the function fail.
        self._is_shutting_down: Callable[[], bool] = lambda: False
        self._is_excused = False
        # By idempotency key, the computed results of the calls that ended as `Unknown`.
        self._in_doubt: dict[str | None, list[Result]] = {}

    def complete(
        self,
        results: Mapping[str, Any] | None = None,
        *,
        updates: Mapping[str, Callable[[Any], Any]] | None = None,
        lease: Leases | None = None,
        idempotency_key: str | None = None,
    ) -> None:
        """Says that the task is done. Raises `StaleClaim` if another has claimed it: this work must not count.

        The same transaction writes `results` to shared memory, by key; `bytes` are stored as they are, and other
        values as JSON. `updates` has a function for each key that other tasks write too, as in `memory.update`. They
        take turns with other updates, and are called again after a conflict. With `updates`, `idempotency_key`
        must be that of an `Unknown` which this claim has raised.

        A result raises `Fenced` if its key was read during this claim and has changed since. The claim continues.
        With a lock's `lease`, the results are also fenced like a write under that lease. After `Fenced` or `LeaseLost`
        the task is not completed.
        """
        if results is None and updates is None and lease is None:
            if not self._completed_by_block:
                self._finish("complete", idempotency_key)
            return
        self._tried_to_decide = True
        if updates and idempotency_key is not None and idempotency_key not in self._in_doubt:
            raise Rejected("updates cannot be combined with a new idempotency_key, because a repetition would differ")
        for name, mapping in (("results", results), ("updates", updates)):
            if mapping is not None and not isinstance(mapping, Mapping):
                raise TypeError(f"{name} must be a dict by memory key, not {type(mapping).__name__}")
        call = self._call(lease)
        is_repetition = self._is_completed or idempotency_key in self._in_doubt
        if (results or updates) and not is_repetition:
            call.check("no result was written")
        given = given_results(results or {}, call)
        if not updates:
            return self._send_results(given, idempotency_key, lease, None)
        if self._memory is None:
            raise Rejected("updates need a queue from client.tasks()")
        if idempotency_key is not None:
            with suppress(Conflict):
                return self._send_results(self._in_doubt[idempotency_key], idempotency_key, lease, None)
        ResultsUpdate(
            self._memory,
            updates,
            lease,
            lambda computed, leases, in_turn: self._send_results(given + computed, None, leases, in_turn),
        ).run()

    def _call(self, lease: Leases | None) -> enclosing.Call:
        return enclosing.Call(self._transport.endpoint.identity, () if lease == () else (self, *each(lease)))

    def _send_results(
        self, results: list[Result], key: str | None, lease: Leases | None, in_turn: TurnHeaders | None
    ) -> None:
        call = self._call(lease)
        try:
            with deferring_losses([tenure_of(held) for held in call.leases()]):
                self._finish("results", key, lease, in_turn, results=results)
        except Unknown as doubt:
            self._in_doubt[doubt.idempotency_key] = results
            raise
        except Conflict as conflict:
            for result in results:
                # This value cannot be computed again.
                is_outdated = result.get("read_version", conflict.version) != conflict.version
                if is_outdated and result["key"] == conflict.problem.get("key"):
                    refusal = call.refusal(result["key"], conflict)
                    note_refusal(lease, refusal)
                    raise refusal from None
            raise
        note_results(results, call)

    def spend(self, amount: int) -> None:
        """States a cost, in the function of `work`. Its budget is charged their sum, even beyond the reservation.

        A function that ends its claim itself must state the cost first. Anything but a whole number raises `Rejected`,
        and the run is then charged at least its reservation.
        """
        if self._spending is None:
            raise Rejected("spend needs a worker with a budget: pass budget and reserve to work")
        self._spending.add(amount)

    def give_back(
        self,
        *,
        delay: float = 0,
        error: str | None = None,
        use_attempt: bool = True,
        permanent: bool = False,
        idempotency_key: str | None = None,
    ) -> None:
        """Lets others claim the task, after `delay` seconds. The listings show `error`.

        After a rate limit, pass `use_attempt=False`: this claim then does not count toward `max_attempts`.
        If the task can never succeed, pass `permanent=True` with an `error`: it is then dead at once, and its worker
        does not pause.
        """
        self._tried_to_decide = True
        if error is not None and not isinstance(error, str):
            raise TypeError(f"error must be a string, such as str(exception), not {type(error).__name__}")
        if permanent and (error is None or delay or not use_attempt):
            raise Rejected("permanent=True needs an error, and cannot be combined with delay or use_attempt=False")
        # A repetition must be the same request.
        if not self._decided:
            self._is_excused = self._is_shutting_down()
        more: dict[str, Any] = {} if error is None else {"error": _printable(error)}
        if not use_attempt:
            more["use_attempt"] = False
            self._has_failed = True
        elif self._is_excused:
            more["use_attempt"] = False
        elif permanent:
            more["permanent"] = True
        self._finish("give-back", idempotency_key, None, None, delay_ms=milliseconds("delay", delay), **more)

    def extend(self, lease: float, *, idempotency_key: str | None = None) -> None:
        """Lets the claim live for this many seconds from now."""
        self._extend(milliseconds("lease", lease), idempotency_key)

    def __enter__(self) -> Claim:
        if self._block is not None or self._inherited:
            raise Rejected("a claim can be in one block at a time, and only in the process that made it")
        if self.remaining * 1000 < self._ms * 0.75:
            with suppress(StaleClaim):
                self._extend(self._ms, None)
        self.check()
        tenure = self._tenure
        tenure.worker, tenure.in_generator = weakref.ref(current_worker()), entered_in_generator()
        tenure.hold_until, tenure.due = now() + self._max_hold, now() + self._ms / 4000
        self._block, self._loss_seen = Block(self), False
        self.renew = True
        self._scope = enclosing.Block([self])
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            block = cast(Block, self._block)
            failed = block.leave(kind)
            # If the work knows of a loss, it may have stopped early, so the claim is left to expire.
            is_finished = kind is None and not (self._tried_to_decide or self._loss_seen or block._cancelled)
            if is_finished and self.lost_reason in ("expired", "max_hold"):
                # The store decides, as it has for the block's writes.
                try:
                    self._finish("complete", None)
                    self._completed_by_block = True
                except Unknown as doubt:
                    raise combined(self._lost(self.lost_reason or "expired"), doubt, self) from doubt
                except RedfenceError as refusal:
                    error = refusal
            elif self.held and self._is_interruption(error):
                self._interrupt()
            elif self.held and not self._decided:
                if kind is None and not self._tried_to_decide:
                    self._finish("complete", None)
                    self._completed_by_block = True
                else:
                    self._fail_block(error)
        finally:
            self._block = None
            cast(enclosing.Block, self._scope).end()
            self._end("released")
        if not failed and self.lost_reason not in VOLUNTARY:
            raise self._lost(self.lost_reason or "released") from error

    def _is_given_up(self) -> bool:
        """A claim that its worker has given back still fences a function that runs on."""
        return self._decided and self._tenure.reason == "released"

    def _fail_block(self, error: BaseException | None, is_permanent: bool = False) -> None:
        """Tries once to give the task back. Otherwise the claim expires, and the error of the work says more."""
        self._end("released")
        body = {"task": self.task, "number": self.number, "back_off": True}
        if error is not None:
            body["error"] = _printable("".join(traceback.format_exception_only(error)).strip())
        if is_permanent:
            body["permanent"] = True
        with suppress(RedfenceError):
            self._transport.call("POST", path("tasks", self._queue, "give-back"), json=body)

    def _fail_in_background(self, error: str) -> None:
        """Gives the task back from any thread, although this process counts the claim as lost."""
        body = {"task": self.task, "number": self.number, "back_off": True, "error": _printable(error)}
        cleanup.give_back(self._transport.endpoint, path("tasks", self._queue, "give-back"), body)

    def _interrupt(self) -> None:
        """Gives the task back without using an attempt. The store orders this against a completion in flight."""
        self._tried_to_decide = True
        if not self.held:
            return
        self._end("released")
        self._interrupt_in_background()
        finish_cleanup(self._transport.endpoint)

    def _interrupt_in_background(self) -> None:
        body = {"task": self.task, "number": self.number, "interrupted": True}
        cleanup.give_back(self._transport.endpoint, path("tasks", self._queue, "give-back"), body)

    def _extend(self, ms: int, key: str | None) -> None:
        sent = now()
        self._say("extend", key, claim_ms=ms)
        if key is None:
            self._extended(sent, ms, revive=self._block is None)

    def _finish(
        self, what: str, key: str | None, lease: Leases | None = None, in_turn: TurnHeaders | None = None, **more: Any
    ) -> None:
        if self._spending is not None:
            # A function that ends its own claim has stated its cost.
            self._spending.is_cut_short = False
            # The end of the claim would charge the whole reservation.
            self._spending.settle()
        was_decided, self._decided, self._tried_to_decide = self._decided, True, True
        # Renewal goes on meanwhile. A heartbeat that follows this request is refused, which is not a loss.
        with deferring_losses([self._tenure]):
            try:
                self._say(what, key, lease, in_turn, **more)
            except (Rejected, Conflict, LeaseLost, NoQuorum) as refusal:
                if not isinstance(refusal, StaleClaim):
                    self._decided = was_decided
                raise
            self._is_completed = what != "give-back"
            self._tenure.reason = "released"
            self._end("released")

    def _say(
        self, what: str, key: str | None, lease: Leases | None = None, in_turn: TurnHeaders | None = None, **more: Any
    ) -> None:
        body = {"task": self.task, "number": self.number, **more}
        try:
            with under(lease, writing=True) as headers:
                self._transport.call_again(
                    "POST",
                    path("tasks", self._queue, what),
                    json=body,
                    headers=headers,
                    in_turn=in_turn,
                    mutation=outcomes.recipe(key),
                    leases=lease,
                )
        except StaleClaim as error:
            self._end("stale")
            if self._block is None:
                raise
            raise self._lost("stale", error.problem) from None


def _printable(error: str) -> str:
    """The text of an exception can contain lone surrogates, which the server would refuse."""
    return error[:MAX_ERROR_LENGTH].encode(errors="replace").decode()
