"""The locks on which a starved update falls back. They only save work: its write still checks every version.

The rule is that of `memory::fallback` in the protocol crate.
"""

from __future__ import annotations

import logging
import weakref
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any

from .._leases.blocks import current_worker
from .._leases.fencing import Leases, each, lock_name
from .._leases.internals import let_retries_outlast, tenure_of
from .._leases.lease_group import LeaseGroup
from .._leases.runs import UpdateLimit
from .._memory.patience import Patience
from .._runtime.deadline import now
from ..errors import Busy, RedfenceError
from .key_locks import AsyncPriorityWait, AsyncReservationWait, Priority, update_lock
from .leases import AsyncLease
from .turn import AsyncTurn
from .values import AsyncValues
from .waiting import together

# The longest first wait for all locks together, in seconds. It ends a cycle with a lock that the caller holds.
MAX_LOCK_WAIT = 30.0

MAX_REFUSED_RUNS = 2

# Each of these waits takes a connection, and in the blocking client a thread.
MAX_WAITS_AT_ONCE = 64

log = logging.getLogger("redfence")


class AsyncFallback:
    """One call's fallback. It has all its locks, for one attempt, or none."""

    def __init__(self, values: AsyncValues[Any], keys: Sequence[str], patience: Patience, limit: UpdateLimit) -> None:
        self._client = values._client
        self._keys = keys
        self._patience = patience
        self._limit = limit
        self._priorities = AsyncPriorityWait()
        self._reservations = AsyncReservationWait(values, keys)
        self._earlier_runs = 0
        self._misses = 0
        self._has_warned = False
        self._group: LeaseGroup[AsyncLease] | None = None
        self.turn: AsyncTurn | None = None
        """While it has locks: the reservations under their lease."""

    def has_starved(self, runs: int, refusal: Busy | None) -> bool:
        """Whether to ask for the locks before the next run. `refusal` has ended the wait for the priorities."""
        if refusal is None:
            return runs - self._earlier_runs >= MAX_REFUSED_RUNS
        return self._patience.left > 0

    async def acquire(self, runs: int, refusal: Busy | None, leases: Leases | None) -> bool:
        """Returns whether it has obtained locks."""
        if refusal is not None:
            with self._patience.waiting():
                if await self._reservations.goes_on():
                    return False
        self._earlier_runs = runs
        names = self._names(leases)
        if not names:
            return False
        yields = refusal is not None and refusal.problem.get("reason") != "reserved"
        self.turn = AsyncTurn(self._client.transport, self._patience, lambda: False)
        self._group = LeaseGroup(self._client.transport.heartbeats.get(), self.turn.held)
        try:
            with self._patience.waiting():
                await self._acquire_all(self._group, names, yields, leases)
        except Busy as busy:
            self._misses += 1
            await self.give_up(f"its time to wait for them is over, and {busy}")
        except RedfenceError as error:
            await self.give_up(error)
        return await self.lease() is not None

    async def lease(self) -> AsyncLease | None:
        """One lease of the locks, if all are held."""
        if self._group is None:
            return None
        lease = self._group.first()
        if lease is None:
            is_overdue = self._group.end_reason == "max_hold"
            await self.give_up("its function ran for much longer than before" if is_overdue else "one of them was lost")
        return lease

    def limited(self, limit: Callable[[], float]) -> AbstractContextManager[None]:
        """Surrounds the update's function. The locks are released if it runs for longer than `limit`."""
        return nullcontext() if self._group is None else self._group.limited(limit())

    async def give_up(self, cause: object) -> None:
        """Releases the locks, because one was missed or lost, or their lease was refused."""
        self._warn(cause)
        await self.release()

    async def release(self) -> None:
        """After a request that fails, the others go on in the background."""
        if self._group is None or self.turn is None:
            return
        # The heartbeat thread may be at it too. The update's next write must not meet its own reservations.
        await self.turn.give_up()
        while (lease := self._group.take_next()) is not None:
            if await lease.release() == "unknown":
                break
        self.abandon()

    def abandon(self) -> None:
        """Leaves the locks that are still held to the heartbeat thread."""
        if self._group is not None:
            self._group.abandon()
            self._group = None
            self.turn = None

    def _names(self, leases: Leases | None) -> dict[str, str]:
        """The locks to ask for, in order, each with its key."""
        tenures = self._client.transport.heartbeats.get().tenures.copy()
        own = {held.resource for held in tenures if held.worker() is current_worker() and not held.ended()}
        own.update(lease.resource for lease in each(leases))
        keys = {lock_name(key): key for key in self._keys}
        return {name: keys[name] for name in sorted(keys) if name not in own}

    async def _acquire_all(
        self, group: LeaseGroup[AsyncLease], names: dict[str, str], yields: bool, leases: Leases | None
    ) -> None:
        wait = min(self._patience.left, MAX_LOCK_WAIT * 2 ** (self._misses // 2))
        until = now() + wait
        at_once = self._misses % 2 == 1
        busy_names: list[str] = []
        updater = weakref.ref(current_worker())

        def left() -> float:
            return max(0.0, until - now())

        async def take(name: str, wait: float, priority: Priority | None = None) -> None:
            lease = await update_lock(self._client, name, wait, leases, priority).acquire(expire_if_dropped=True)
            let_retries_outlast(lease)
            # A helper may have waited for it, but a nested update must see that its caller holds it.
            tenure_of(lease).worker = updater
            group.add(lease)
            self._limit.apply_to(lease)

        async def lock(name: str, priority: Priority | None) -> None:
            # Only a holder is waited for, and not a lock service that fails.
            try:
                await take(name, 0, priority)
            except Busy as busy:
                if busy.problem.get("reason") == "priority":
                    raise
                if at_once:
                    busy_names.append(name)
                else:
                    await take(name, left())

        for name, key in names.items():
            if group.has_ended():
                return
            if wait > 0 and left() == 0:
                raise Busy(f"it has yet to ask for {name!r}")
            if not yields:
                await lock(name, None)
            elif not await self._priorities.then(partial(lock, name), key, left):
                raise Busy(f"another update still has the priority of {key!r}")
        while busy_names:
            await together([partial(take, name, left()) for name in busy_names[:MAX_WAITS_AT_ONCE]])
            del busy_names[:MAX_WAITS_AT_ONCE]

    def _warn(self, cause: object) -> None:
        if not self._has_warned:
            self._has_warned = True
            more = f" and {len(self._keys) - 1} more" if len(self._keys) > 1 else ""
            log.warning(
                "the update of %r%s has starved, and goes on without the locks of its keys: %s",
                self._keys[0],
                more,
                cause,
            )
