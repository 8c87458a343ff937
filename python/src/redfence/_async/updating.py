"""The loop that reads, computes and writes for `update` and `get_or_fill`."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from .. import _outcomes, _reservations
from .._blocks import current_worker
from .._deadline import now
from .._entries import Embedding
from .._fencing import Leases, each, has_lock, lock_name, under
from .._patience import DefaultWait, Patience
from ..errors import Busy, Conflict, LeaseLost, RedfenceError, Rejected, Unknown
from .contention import AsyncContention, contending
from .settled import settled
from .transport import path
from .waiting import sleep

if TYPE_CHECKING:
    from .memory import AsyncItem, AsyncMemory

T = TypeVar("T")

# No key reaches this version, so a write that expects it changes nothing.
_UNREACHABLE = 2**63 - 1

# The bounds of the random pause after a refusal, in seconds.
FIRST_PAUSE = 0.002
MAX_PAUSE = 0.1

# How long the server repeats its refusal of a request with an idempotency key, in seconds.
REFUSAL_TTL = 600.0

# This leaves the application's random sequence alone, and differs between forked processes.
_random = random.SystemRandom()


@dataclass
class _Draft(Generic[T]):
    """A computed value, and the request that writes it."""

    base: int
    value: T
    target: str
    body: dict[str, Any]


@dataclass
class AsyncUpdate(Generic[T]):
    """One call. See the memory's `update` for the fields."""

    memory: AsyncMemory[T]
    key: str
    change: Callable[[T | None], T | Awaitable[T]]
    wait: float | None
    lease: Leases | None
    embed: Callable[[T], Embedding | Awaitable[Embedding]] | None
    ttl: float | None
    idempotency_key: str | None = None
    only_if_missing: bool = False

    def __post_init__(self) -> None:
        self._patience = Patience(self.wait)
        self._contention: AsyncContention | None = None
        self._draft: _Draft[T] | None = None
        # The version at which the server refuses this idempotency key without a lease, and since when.
        self._barred: int | None = None
        self._barred_at = 0.0

    async def run(self, lock: bool) -> T:
        """Applies the update, and returns the value."""
        client = self.memory._client
        if has_lock(self.lease):
            return await self._attempts()
        if not lock:
            async with contending(client, self.key, self._patience) as self._contention:
                return await self._attempts()
        self._refuse_own_lock()
        results: list[T] = []
        scope = client.lock(lock_name(self.key), wait=self.wait)
        scope._terms["leases"] = each(self.lease)
        try:
            async with scope as lease:
                self.lease = (lease, *each(self.lease))
                results.append(await self._attempts())
        except LeaseLost:
            # A write that the store accepted counts, even if the lock was lost afterwards.
            if not results:
                raise
        return results[0]

    async def _attempts(self) -> T:
        pause = FIRST_PAUSE
        while True:
            obstacle = await self._contention.prepare(self._barred is not None) if self._contention else None
            begun = now()
            item = await self._read()
            # Checked after the read, so that `change` never sees its own result.
            if self.idempotency_key is not None and await self._is_used(self.idempotency_key):
                current = await self.memory._read(self.key, {}, self.lease)
                return cast(T, current.value)
            if self.only_if_missing and item.exists:
                return cast(T, item.value)
            is_barred = item.version == self._barred and now() - self._barred_at <= REFUSAL_TTL
            if is_barred and not has_lock(self._leases()):
                self._check_barred(obstacle)
            else:
                draft = await self._compute(item)
                if self._contention:
                    self._contention.note_run(now() - begun)
                if await self._write(draft, item.version):
                    return draft.value
                if self._contention:
                    self._contention.note_conflict()
            await sleep(_random.uniform(0, pause))
            pause = min(2 * pause, MAX_PAUSE)

    async def _read(self) -> AsyncItem[T]:
        """Under a lock, this makes optimistic writers wait for the write that follows."""
        leases = self._leases()
        try:
            with under(leases) as headers:
                # A fill writes nothing if the value exists, and so would not end its reservation.
                if has_lock(leases) and not self.only_if_missing:
                    headers["redfence-reserve"] = "true"
                return await self.memory._read(self.key, headers, leases)
        except RedfenceError:
            if not await self._drop_optional_lock():
                raise
        return await self._read()

    async def _compute(self, item: AsyncItem[T]) -> _Draft[T]:
        """Calls `change` and `embed`, unless their last result still applies."""
        if self._draft is None or not (self.only_if_missing or self._draft.base == item.version):
            with self._computing():
                value = await settled(self.change(item.value))
                embedding: Any = None if self.embed is None else await settled(self.embed(value))
            self._draft = _Draft(item.version, value, *self.memory._request(self.key, value, embedding, self.ttl))
        return self._draft

    def _computing(self) -> AbstractContextManager[None]:
        if self._contention:
            return self._contention.turn.computing()
        return nullcontext() if self.only_if_missing else _reservations.holding(self.memory._transport, self.key)

    async def _write(self, draft: _Draft[T], expected: int) -> bool:
        """Whether the draft was applied."""
        leases, name, wait = self._leases(), self.idempotency_key, self._patience.left
        self._barred = None
        try:
            with self._patience.waiting():
                await self.memory._change("PUT", self.key, draft.target, expected, leases, name, wait, **draft.body)
        except Conflict as conflict:
            if conflict.version == expected and not has_lock(leases):
                self._note_reservation(conflict)
            return False
        except RedfenceError as error:
            if _outcomes.is_reuse(error):
                return False
            if isinstance(error, Unknown) or not await self._drop_optional_lock():
                raise
            return await self._write(draft, expected)
        return True

    def _note_reservation(self, conflict: Conflict) -> None:
        """Handles a refusal at an unchanged version."""
        # Otherwise the server is older, or the refusal may be that of an earlier call with the same idempotency key.
        is_certain = self.idempotency_key is None or conflict.problem.get("reason") == "reserved"
        if is_certain and self._patience.left <= 0:
            raise self._busy() from conflict
        if is_certain and _reservations.is_own(self.memory._transport, self.key):
            raise Rejected(f"the caller is within a locked update of {self.key!r} and would wait for itself")
        if self.idempotency_key is not None:
            self._barred, self._barred_at = conflict.version, now()
        if not is_certain:
            self._draft = None

    def _check_barred(self, obstacle: RedfenceError | None) -> None:
        """Limits the wait of a write that needs either the lock or a new version."""
        self._refuse_own_lock()
        # The default `wait` applies only to a lock that is held, and not to one that this client cannot take.
        wait = self.wait if isinstance(obstacle, Busy) or not isinstance(self.wait, DefaultWait) else None
        if self._patience.left <= 0 or (wait is not None and now() - self._barred_at >= wait):
            raise obstacle or self._busy()

    def _busy(self) -> Busy:
        return Busy(f"a lock holder was still updating {self.key!r} after {self.wait} s; nothing was written")

    def _leases(self) -> Leases | None:
        optional = self._contention.lease if self._contention else None
        return self.lease if optional is None else (optional, *each(self.lease))

    async def _drop_optional_lock(self) -> bool:
        """Whether there was one. It may have caused an error that the same request avoids without it."""
        if self._contention is None or self._contention.lease is None:
            return False
        await self._contention.give_up()
        return True

    def _refuse_own_lock(self) -> None:
        name = lock_name(self.key)
        for held in self.memory._transport.heartbeats.get().tenures.copy():
            if held.resource == name and held.in_generator is False and held.worker() is current_worker():
                raise Rejected(f"the caller already holds the lock on {name!r} and would wait for itself; pass lease=")

    async def _is_used(self, idempotency_key: str) -> bool:
        """Whether a write of the key was applied under this idempotency key. A refusal does not use it up."""
        headers = {"if-match": f'"{_UNREACHABLE}"', "idempotency-key": _outcomes.checked(idempotency_key)}
        try:
            await self.memory._transport.call_again(
                "DELETE", path("memory", self.key), headers=headers, leases=self.lease, read_only=True
            )
        except Conflict:
            return False
        except Rejected as error:
            if not _outcomes.is_reuse(error):
                raise
        return True
