"""The state of a lease that its holder shares with the heartbeat thread."""

from __future__ import annotations

import asyncio
import math
import threading
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any
from urllib.parse import quote

from .._runtime.deadline import Deadline, now
from .blocks import current_worker
from .frames import Site

# The reasons for the end of a lease that its holder chose.
VOLUNTARY = ("released", "detached")


def lease_path(lease_id: str) -> str:
    """The URL path of a lease."""
    return f"/v1/leases/{quote(lease_id, safe='')}"


class Tenure:
    """Refers only weakly to the lease object, so that the heartbeat thread does not keep it alive."""

    def __init__(self, lease: object, resource: str, sent: float, answer: Mapping[str, Any]) -> None:
        self.resource = resource
        self.path = lease_path(answer["lease_id"])
        self.deadline = Deadline(sent, answer)
        self.due = now() + self.deadline.pause(failed=False)
        """When to send the next heartbeat. Infinite while one is being sent."""
        self.overdue_heartbeats = 0
        """The heartbeats whose responses are late, and are still awaited."""
        self.renew = True
        self.hold_until = math.inf
        """The end of a maximum hold that the server does not enforce."""
        self.is_overdue: Callable[[], bool] | None = None
        """For the lock of an update in a worker's function, whether that has exceeded its maximum hold."""
        self.keep_until = 0.0
        """The end of the minimum hold."""
        self.renewal: dict[str, int] | None = None
        """The body of a heartbeat."""
        self.is_offered = False
        """Whether a write may have passed the lease to another update. No release is then sent (the protocol's R35).

        Set it before checking that the lease is held, and end the lease before checking it.
        """
        self.expire_if_dropped = False
        self.warned = False
        """Whether the log already says that the lease was dropped."""
        self.in_generator: bool | None = None
        """Whether the lease's `with` block is in a generator; `None` without a block."""
        self.has_open_block = False
        self.site: Site | None = None
        self.mode: str | None = None
        self.bounded = False
        self.group: set[weakref.ref[Tenure]] | None = None
        self.loop_group: set[weakref.ref[Tenure]] | None = None
        """This and the four attributes above serve `Nesting`."""
        self.reason: str | None = None
        self.listeners: list[Callable[[], object]] = []
        """Called at least once when the lease ends, from any thread."""
        self.writes: list[None] = []
        """One element for each write in flight. Cancelling one would leave its outcome unknown."""
        self.worker = weakref.ref(current_worker())
        self.caller: weakref.ref[Any] = self.worker
        """The thread or task that has asked for the lease. `asyncio.wait_for` can run that call in another."""
        self.pinned: Any = None
        """The lease, while `caller` can release it through its lock object without having kept it."""
        self.lease = weakref.ref(lease)

    def keep(self, until: float, ttl_ms: int) -> None:
        """Starts a minimum hold. Heartbeats ask for `ttl_ms`, since the granted TTL would add the whole hold again."""
        self.keep_until, self.renewal = until, {"ttl_ms": ttl_ms}
        self.deadline.horizon = ttl_ms / 1000
        if self.due != math.inf:
            self.due = min(self.due, now() + self.deadline.pause(failed=False))

    def is_renewed(self) -> bool:
        """Whether heartbeats are to be sent."""
        return self.renew and not (self.is_overdue and self.is_overdue())

    def has_heartbeat_under_way(self) -> bool:
        """Whether a heartbeat may still reach the nodes."""
        return self.due == math.inf or self.overdue_heartbeats > 0

    def is_kept(self) -> bool:
        """Whether a release must wait for the end of the minimum hold."""
        return now() < self.keep_until and self.reason in (None, "released")

    def ended(self) -> str | None:
        """Why the lease has ended, if it has."""
        time = now()
        if self.reason is None and self.deadline.until <= time:
            self.end("max_hold" if self.deadline.is_max_hold else "expired")
        if self.reason is None and self.hold_until <= time:
            self.end("max_hold")
        return self.reason

    def end(self, reason: str) -> None:
        """Ends the lease. The first reason is kept."""
        self.reason = self.reason or reason
        # A program often keeps a released lease in a variable while it acquires the next.
        if reason in VOLUNTARY and not self.has_open_block:
            self.pinned = None
            for group in (self.group, self.loop_group):
                if group is not None:
                    group.discard(weakref.ref(self))
        for listener in self.listeners.copy():
            listener()

    def listen(self, listener: Callable[[], object]) -> None:
        """Adds a listener, and calls it if the lease has already ended."""
        self.listeners.append(listener)
        if self.ended():
            listener()

    def orphaned(self) -> bool:
        """Whether nothing refers to the lease, and the thread or task that acquired it has ended."""
        if has_ended(self.caller()):
            self.pinned = None
        return self.lease() is None and has_ended(self.worker())

    def abandoned(self) -> bool:
        """Whether renewal must stop without a release.

        That a lease is orphaned does not prove that its work has ended: a start-up task can take a lock for the
        whole process. It does if the work is a `with` block in a generator, which is then gone too.
        """
        worker = self.worker()
        if self.in_generator is False and isinstance(worker, asyncio.Future) and _is_stranded(worker):
            # A block cannot continue on a closed event loop.
            return True
        return bool(self.expire_if_dropped or self.in_generator) and self.orphaned()


@contextmanager
def deferring_losses(tenures: Sequence[Tenure]) -> Iterator[None]:
    """Defers the cancellation that a loss causes until the outcome of a write is known."""
    for tenure in tenures:
        tenure.writes.append(None)
    try:
        yield
    finally:
        for tenure in tenures:
            tenure.writes.pop()
        for tenure in tenures:
            if tenure.reason is not None:
                tenure.end(tenure.reason)


def has_ended(worker: object) -> bool:
    """Whether a thread or task can run no more. `None` stands for one that was collected."""
    if isinstance(worker, threading.Thread):
        # Other threads can go on working under a lock that the main thread took for the process.
        return worker is not threading.main_thread() and not worker.is_alive()
    return not isinstance(worker, asyncio.Future) or worker.done() or _is_stranded(worker)


def _is_stranded(task: asyncio.Future[Any]) -> bool:
    return not task.done() and task.get_loop().is_closed()
