"""The loop that reads, computes and writes for `update`, `get_or_fill` and `complete(updates=)`."""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from contextlib import nullcontext, suppress
from typing import Generic, TypeVar

from .._deadline import now
from .._memory import reservations
from .._memory.fencing import Leases, has_lock, under, update_limit
from .._patience import Patience
from ..errors import Busy, Conflict, LeaseLost, RedfenceError, Rejected, StaleClaim, _is_transient
from .transport import TurnHeaders
from .turn import AsyncTurn, jitter
from .values import AsyncValues, VersionedValue
from .waiting import sleep

T = TypeVar("T")

# The bounds of the random pause after a refusal, in seconds.
FIRST_PAUSE = 0.002
MAX_PAUSE = 0.1

# An update logs one warning when it has been overtaken this often.
WARN_AFTER = 5

_ONE_LOCK = "let all pass the lease of one and the same lock, and not lock=True"
_LOCK_OF_KEY = "let all use update(..., lock=True), or pass the lease of one lock"

log = logging.getLogger("redfence")


class AsyncUpdate(ABC, Generic[T]):
    """One call. A subclass says what it computes from the keys, and how it writes that."""

    # Whether a read under a lock makes optimistic writers wait for the write that follows.
    reserves = True

    def __init__(self, values: AsyncValues[T], keys: Iterable[str], wait: float | None, lease: Leases | None) -> None:
        self.values = values
        self.wait = wait
        self.lease = lease
        self.patience = Patience(wait)
        # All updates take their turns in this order, so that no two wait for each other.
        self._keys = sorted(keys)
        self._limit = update_limit(lease)
        self._turn = AsyncTurn(values._transport, self.patience, self._limit.is_overdue)

    async def is_done(self, items: Mapping[str, VersionedValue[T]]) -> bool:
        """Whether the call ends without a write."""
        return False

    @abstractmethod
    async def compute(self, items: Mapping[str, VersionedValue[T]]) -> None:
        """Calls the caller's functions, and keeps their results."""

    @abstractmethod
    async def write(self, versions: Mapping[str, int], in_turn: TurnHeaders | None) -> bool:
        """Whether the results were applied. Raises `Conflict` if they may be computed again."""

    async def run(self) -> None:
        """Repeats the attempt until it is applied."""
        try:
            await self._attempts_or_recall()
        except BaseException as error:
            # A coroutine that is being closed cannot wait, and a server that does not answer would delay the error.
            if not (isinstance(error, GeneratorExit) or (isinstance(error, RedfenceError) and _is_transient(error))):
                await self._turn.give_up()
            raise
        else:
            await self._turn.give_up()
        finally:
            self._turn.abandon()

    def busy(self, key: str) -> Busy:
        """The error at the end of an explicit `wait`."""
        return Busy(f"a lock holder was still updating {key!r} after {self.wait} s; this update was not applied")

    async def recall(self) -> bool:
        """Whether an earlier call with the same idempotency key was applied. If so, its result becomes this call's."""
        return False

    async def _attempts_or_recall(self) -> None:
        try:
            await self._attempts()
        except (LeaseLost, StaleClaim) as error:
            # An earlier call may have been applied before the lease ended.
            if not self._turn.runs and not _is_transient(error):
                self.lease = None
                with suppress(RedfenceError):
                    if await self.recall():
                        return
            raise

    async def _attempts(self) -> None:
        pause = FIRST_PAUSE
        computed_from = None
        while True:
            has_turns = not has_lock(self.lease) and await self._turn.take_all(self._keys, self.lease)
            items = {key: await self._read(key, has_turns) for key in self._keys}
            if await self.is_done(items):
                return
            versions = {key: item.version for key, item in items.items()}
            if versions != computed_from:
                await self._compute(items)
                computed_from = versions
            sent = now()
            if await self._write(versions):
                self._turn.note_written(sent)
                return
            with self.patience.waiting():
                await sleep(jitter.uniform(0, pause))
            pause = min(2 * pause, MAX_PAUSE)

    async def _read(self, key: str, has_turn: bool) -> VersionedValue[T]:
        with under(self.lease) as headers:
            if not has_lock(self.lease) and not has_turn:
                return await self._turn.read(key, lambda more: self.values._read(key, headers | more, self.lease))
            if has_lock(self.lease) and self.reserves:
                return await self.values._read(key, self._turn.reserving(key, headers), self.lease)
            return await self.values._read(key, headers, self.lease)

    async def _compute(self, items: Mapping[str, VersionedValue[T]]) -> None:
        if self._turn.runs == WARN_AFTER:
            log.warning(
                "the update of %s was overtaken %d times, and runs its function again; to make the writers wait for "
                "each other, %s",
                ", ".join(map(repr, self._keys)),
                WARN_AFTER,
                _ONE_LOCK if has_lock(self.lease) or len(self._keys) > 1 else _LOCK_OF_KEY,
            )
        is_reserved = self.reserves and has_lock(self.lease)
        begun = now()
        with (
            reservations.holding(self.values._transport, self._keys) if is_reserved else nullcontext(),
            reservations.awaited() if has_lock(self.lease) or self._turn.runs else nullcontext(),
        ):
            await self.compute(items)
        self._turn.note_run(now() - begun)

    async def _write(self, versions: Mapping[str, int]) -> bool:
        try:
            if has_lock(self.lease):
                return await self.write(versions, None)
            with self._turn.writing() as in_turn:
                return await self.write(versions, in_turn)
        except Conflict as conflict:
            key = conflict.problem.get("key", self._keys[0])
            if self.is_reserved(conflict, versions.get(key)):
                if reservations.is_own(self.values._transport, key):
                    detail = f"the caller is within a locked update of {key!r} and would wait for itself"
                    raise Rejected(detail) from None
                if self.patience.left <= 0:
                    raise self.busy(key) from conflict
        return False

    def is_reserved(self, conflict: Conflict, expected: int | None) -> bool:
        """Whether the write was refused because a lock holder has not written yet."""
        is_unchanged = conflict.version == expected or "version" not in conflict.problem
        return is_unchanged and not has_lock(self.lease)
