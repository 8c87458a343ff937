"""Stores a minimum hold in a lock's TTL, so that it does not depend on this process.

# Written by make_sync.py from _async: change that.

After the process exits, the lock ends about 3% after the hold (a second more on etcd), or up to `ttl` and a sixth of
the hold after the job if that is later. On PostgreSQL and etcd, a job that runs for longer than 86% of the hold less
`ttl` can add a second hold. A lease cannot be detached during its hold. A read or write lock whose hold exceeds 84% of
its `ttl` is not released, but expires.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol, cast

from .._leases.grant import Grant, milliseconds
from .._leases.internals import keep_until, tenure_of
from .._runtime.deadline import DRIFT_ALLOWANCE, Deadline, now
from ..errors import RedfenceError, Rejected, Unsupported

# What the TTL of a hold allows for the time that storing it takes.
SLACK_FACTOR = 1.03
SLACK_SECONDS = 0.05


class LeaseLike(Protocol):
    """A `Grant` with these further members, which the lease documents."""

    backend_id: str

    @property
    def remaining(self) -> float: ...

    def extend(self) -> float: ...

    def release(self) -> str: ...


class MinHold:
    """The minimum hold of one acquisition. A hold of 0 changes nothing."""

    def __init__(self, seconds: float, ttl: float, max_hold: float | None = None) -> None:
        milliseconds("min_hold", seconds)
        if seconds and max_hold is not None and max_hold <= seconds:
            raise Rejected(f"min_hold ({seconds} s) must be less than max_hold ({max_hold} s)")
        self._seconds = seconds
        self._renewal_ms = milliseconds("ttl", ttl)
        self.ttl = max(ttl, seconds * SLACK_FACTOR + SLACK_SECONDS) if seconds and self._renewal_ms else ttl
        """The TTL to acquire the lock with. Only Redis can extend a lock beyond it."""
        self._raises_ttl = self.ttl > ttl

    def explain(self, error: Rejected) -> None:
        """Raises a more precise error if the server has refused a TTL that the caller did not choose."""
        if self._raises_ttl and str(error).startswith("ttl_ms"):
            needs = f"min_hold={self._seconds} needs a TTL of {self.ttl:.1f} s"
            raise Unsupported(f"{needs}; raise the server's --max-ttl ({error})", error.problem) from None

    def store(self, leases: Collection[LeaseLike]) -> None:
        """Starts the hold of new leases, or releases them all and raises."""
        if not self._seconds:
            return
        end = now() + self._seconds
        try:
            for lease in leases:
                self._extend_until(lease, end)
        except RedfenceError:
            # The error may end the process before a release in the background is sent.
            for lease in leases:
                lease.release()
            raise
        for lease in leases:
            keep_until(cast(Grant, lease), end, self._renewal_ms)

    def _extend_until(self, lease: LeaseLike, end: float) -> None:
        if lease.backend_id == "zookeeper":
            raise Unsupported("ZooKeeper cannot store min_hold, because its locks end with the server's session")
        deadline = tenure_of(cast(Grant, lease)).deadline
        # A wait or a slow response can use up part of the TTL.
        if _lock_end(deadline) < end:
            lease.extend()
        if _lock_end(deadline) < end:
            limit = "max_hold or the server's --max-hold" if deadline.is_max_hold else "the back end"
            raise Unsupported(
                f"min_hold={self._seconds} cannot be stored: {limit} limits the lease to {lease.remaining:.1f} s"
            )


def _lock_end(deadline: Deadline) -> float:
    """When a lock ends that was just granted or extended. It outlasts its lease by the drift allowance."""
    if deadline.is_max_hold:
        return deadline.until
    return now() + deadline.remaining() / (1 - DRIFT_ALLOWANCE)
