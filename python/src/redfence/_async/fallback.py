"""The locks on which a starved update falls back. They only save work: its write still checks every version.

The rule is that of `memory::fallback` in the protocol crate.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import AbstractContextManager
from functools import partial

from .._blocks import current_worker
from .._deadline import now
from .._leases.lease_group import LeaseGroup
from .._leases.runs import UpdateLimit
from .._memory.fencing import Leases, each, lock_name
from .._patience import Patience
from ..errors import Busy, RedfenceError
from .client_like import AsyncClientLike
from .key_locks import AsyncPriorityWait, update_lock
from .leases import AsyncLease

# The longest wait for all locks together, in seconds. It ends a cycle with a lock that the caller holds.
MAX_LOCK_WAIT = 30.0

MAX_REFUSED_RUNS = 2

log = logging.getLogger("redfence")


class AsyncFallback:
    """One call's fallback. It has all its locks, for one attempt, or none."""

    def __init__(self, client: AsyncClientLike, keys: Sequence[str], patience: Patience, limit: UpdateLimit) -> None:
        self._client = client
        self._keys = keys
        self._patience = patience
        self._limit = limit
        self._priorities = AsyncPriorityWait()
        self._earlier_runs = 0
        self._has_warned = False
        self._group: LeaseGroup[AsyncLease] | None = None

    def has_starved(self, runs: int, refusal: Busy | None) -> bool:
        """Whether to ask for the locks before the next run. `refusal` has ended the wait for the priorities."""
        if refusal is not None:
            return self._patience.left > 0
        return runs - self._earlier_runs >= MAX_REFUSED_RUNS

    async def acquire(self, runs: int, refusal: Busy | None, leases: Leases | None) -> bool:
        """Returns whether it has obtained locks."""
        self._earlier_runs = runs
        names = self._names(leases)
        if not names:
            return False
        yields = refusal is not None and refusal.problem.get("reason") != "reserved"
        self._group = LeaseGroup(self._client.transport.heartbeats.get())
        try:
            with self._patience.waiting():
                await self._acquire_all(self._group, names, yields, leases)
        except RedfenceError as error:
            await self.give_up(error)
        return self.lease() is not None

    def lease(self) -> AsyncLease | None:
        """One lease of the locks, if all are held."""
        if self._group is None:
            return None
        lease = self._group.first()
        if lease is None:
            is_overdue = self._group.end_reason == "max_hold"
            self._warn("its function ran for much longer than before" if is_overdue else "one of them was lost")
            self.abandon()
        return lease

    def has_ended(self) -> bool:
        """Whether it is known to have no locks. Any thread may ask."""
        group = self._group
        return group is None or group.has_ended()

    def limited(self, seconds: float) -> AbstractContextManager[None]:
        """Surrounds the update's function. The locks are released if it runs for longer."""
        assert self._group is not None
        return self._group.limited(seconds)

    async def give_up(self, error: RedfenceError) -> None:
        """Releases the locks, because one was missed or their lease was refused."""
        self._warn(error)
        await self.release()

    async def release(self) -> None:
        """After a release that fails, the others go on in the background."""
        while self._group is not None and (lease := self._group.take_next()) is not None:
            if await lease.release() == "unknown":
                break
        self.abandon()

    def abandon(self) -> None:
        """Leaves the locks that are still held to the heartbeat thread."""
        if self._group is not None:
            self._group.abandon()
            self._group = None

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
        wait = min(self._patience.left, MAX_LOCK_WAIT)
        until = now() + wait

        def left() -> float:
            return max(0.0, until - now())

        async def lock(name: str, query: str) -> None:
            lease = await update_lock(self._client, name, left(), leases, query).acquire(expire_if_dropped=True)
            group.add(lease)
            self._limit.apply_to(lease)

        for name, key in names.items():
            if group.has_ended():
                return
            if wait > 0 and left() == 0:
                raise Busy(f"the wait ended before the lock on {name!r}")
            if not yields:
                await lock(name, "")
            elif not await self._priorities.then(partial(lock, name), key, left):
                raise Busy(f"another update still has the priority of {key!r}")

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
