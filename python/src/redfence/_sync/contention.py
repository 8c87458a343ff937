"""Keeps other writers out of an update's way, when its caller has not asked for a lock."""

# Written by make_sync.py from _async: change that.

from __future__ import annotations

import logging
import statistics
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, cast

from .._adaptive import PERSIST
from .._fencing import lock_name
from .._overruns import IN_TIME, LATE, UNBLOCKED
from .._patience import Patience
from .._turns import Turn, is_nested, leases_held_up
from ..errors import AlreadyHeld, Busy, RedfenceError
from .transport import path
from .waiting import BLOCKING, Signal

if TYPE_CHECKING:
    from .client import Client
    from .leases import Lease

# Tells waiters that the holder is an update with a maximum hold. Clients of all versions must agree on it.
NOTE = "contended update"

# The maximum hold ends a deadlock between a function and another writer, whatever the function waits for. It is
# this many times the function's typical run, and at least MIN_HOLD seconds. Earlier runs under the lock raise it
# to at most MAX_INHERITED_HOLD, which is less than the default wait for a lock.
HOLD_FACTOR = 4
MIN_HOLD = 2.0
MAX_INHERITED_HOLD = 30.0

# A deadlocked function returns soon after the hold ends: within its typical run and this many seconds.
UNBLOCKING = 0.5

# The bounds of one wait for the lock, in seconds.
MIN_WAIT = 1.0
MAX_WAIT = 30.0

# How often to wait for holders that are not known to be updates, while the lock may be changing hands.
MAX_DOUBTS = 4

log = logging.getLogger("redfence")


class Contention:
    """One update's turn and its optional lock. No outcome depends on either."""

    def __init__(self, client: Client, key: str, turn: Turn, patience: Patience) -> None:
        self._client = client
        self._name = lock_name(key)
        self._phases = client.transport.phases.get()
        self._patience = patience
        self._conflicts = 0
        self._runs: list[float] = []
        self._unblocked_by = 0.0
        self._calm = True
        self._began_locked = False
        self.turn = turn
        self.lease: Lease | None = None

    def note_run(self, seconds: float) -> None:
        """Records how long a read and the function took."""
        self._runs = [*self._runs[-2:], seconds]
        if self.lease is not None:
            # Any other run may have been deadlocked, by this lease or by another update's.
            if self.lease.held:
                self._phases.note_run(self._name, seconds)
                self._phases.overruns.note(self._name, IN_TIME)
            elif self.lease.lost_reason == "max_hold":
                self._phases.overruns.note(self._name, UNBLOCKED if seconds <= self._unblocked_by else LATE)

    def note_conflict(self) -> None:
        """Records a refused attempt."""
        self._calm = False
        if not self._began_locked:
            self._conflicts += 1

    def prepare(self, insist: bool) -> RedfenceError | None:
        """Takes the lock if the rule or `insist` calls for it. Returns the error if that failed."""
        if self.lease is not None and not self.lease.held:
            self.give_up()
        self._began_locked = self.lease is not None
        if self._began_locked:
            return None
        persistence = self._phases.persistence(self._name)
        if self._conflicts >= persistence:
            self._phases.lock(self._name)
        elif not insist and not self._phases.is_locked(self._name):
            return None
        try:
            self.lease = self._acquire()
        except RedfenceError as error:
            if _is_update(error) and self._patience.left <= 0:
                raise
            log.debug("updating without the lock on %r: %s", self._name, error)
            self._phases.unlock(self._name)
            self._conflicts = 0
            return error
        if not insist and self._phases.persistence(self._name) > persistence:
            # The key became suspect during the wait.
            self._release()
            return None
        self.lease._optional = True
        self.turn.hold(self.lease)
        self._began_locked = True
        return None

    def give_up(self) -> None:
        """Continues without a lease that was lost or refused."""
        # After a loss, one attempt without the lock measures how long the next lease must last.
        self._conflicts = 0 if self.lease is not None and self.lease.held else PERSIST - 1
        self._phases.unlock(self._name)
        self._release()

    def finish(self) -> None:
        """Ends the update."""
        if self.lease is not None and self._calm:
            self._phases.note_calm(self._name)
        elif self.lease is not None:
            self._phases.lock(self._name)
        self._release()

    def _release(self) -> None:
        lease, self.lease = self.lease, None
        self.turn.hold(None)
        if lease is not None:
            lease.release()

    def _acquire(self) -> Lease:
        """Waits for updates and for a queue that moves, but only briefly for a holder that may never release."""
        span = HOLD_FACTOR * statistics.median_low(self._runs or [0.0])
        hold = max(MIN_HOLD, span, min(MAX_INHERITED_HOLD, HOLD_FACTOR * self._phases.longest_run(self._name)))
        self._unblocked_by = hold + span / HOLD_FACTOR + UNBLOCKING
        # The first request does not wait, because a wait would also cover an outage of the nodes.
        wait, doubts = 0.0, 0
        since: int | None = None
        while True:
            lock = self._client.lock(self._name, wait=wait, note=NOTE, max_hold=hold)
            try:
                with self._patience.waiting():
                    return lock.acquire(expire_if_dropped=True)
            except Busy as busy:
                self._calm = False
                doubts = 0 if _is_update(busy) else doubts + 1
                if isinstance(busy, AlreadyHeld) or doubts > MAX_DOUBTS or self._patience.left <= 0:
                    raise
                wait = min(MAX_WAIT, self._patience.left)
                if doubts:
                    before, since = since, self._held_since()
                    if since is not None and since == before:
                        raise
                    if since is None or before is None:
                        wait = min(wait, max(MIN_WAIT, span))

    def _held_since(self) -> int | None:
        """Identifies the current lease. `None` during a hand-over, and for a holder without a label."""
        answer = self._client.transport.call("GET", path("locks", self._name))
        since: int | None = answer.json().get("since_unix_ms")
        return since


def _is_update(error: RedfenceError) -> bool:
    return isinstance(error, Busy) and (error.holder or "").endswith(f": {NOTE}")


@contextmanager
def contending(client: Client, key: str, patience: Patience) -> Iterator[Contention]:
    """Surrounds an update, which starts after the client's earlier updates of the key."""
    turns, name, signal = client.transport.turns.get(), lock_name(key), Signal()
    goes_ahead = is_nested() or turns.held_up(name, BLOCKING) or turns.overruns.is_suspect(name)
    with turns.join(name, signal.set) as turn:
        while not goes_ahead and (delay := min(turn.delay(), patience.left)) > 0:
            with patience.waiting():
                signal.wait(delay)
        contention = Contention(client, key, turn, patience)
        try:
            yield contention
        finally:
            contention.finish()


def make_way(name: str) -> None:
    """Releases the optional lock of an update that waits for the caller, which would otherwise wait for it in turn."""
    for lease in leases_held_up(BLOCKING):
        if lease.resource == name:
            lease._end("released")
            owner = cast("Lease", lease)._client
            client = cast("Client", owner.blocking if BLOCKING else owner.asynchronous)
            # If this fails, the lease expires.
            with suppress(RedfenceError):
                client.transport.call("DELETE", lease._tenure.path)
