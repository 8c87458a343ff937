"""Leases that are of use only together."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Generic, TypeVar

from .._runtime.deadline import now
from .grant import Grant
from .heartbeats import Heartbeats
from .held_keys import HeldKeys

L = TypeVar("L", bound=Grant)


class LeaseGroup(Generic[L]):
    """When one of its leases ends, the heartbeat thread ends their reservations, and releases the others."""

    def __init__(self, heartbeats: Heartbeats, reservations: HeldKeys) -> None:
        self._heartbeats = heartbeats
        self._reservations = reservations
        self._leases: deque[L] = deque()
        self.end_reason: str | None = None
        """Why the first of them has ended."""

    def add(self, lease: L) -> None:
        """Adds a lease that has just been acquired."""
        tenure = lease._tenure
        self._leases.append(lease)
        tenure.listen(lambda: self._end(tenure.reason))
        if self.has_ended():
            self.abandon()

    def first(self) -> L | None:
        """The lease that was added first, if all are held."""
        leases = self._leases.copy()
        if leases and all(lease.held for lease in leases) and not self.has_ended():
            return leases[0]
        return None

    def has_ended(self) -> bool:
        """Whether one of them is known to have ended."""
        return self.end_reason is not None

    @contextmanager
    def limited(self, seconds: float) -> Iterator[None]:
        """Ends the leases if the block lasts longer."""
        lease = self.first()
        if lease is not None:
            lease._tenure.hold_until = now() + seconds
            self._heartbeats.watch(lease._tenure)
        try:
            yield
        finally:
            if lease is not None:
                lease._tenure.ended()
                lease._tenure.hold_until = math.inf

    def take_next(self) -> L | None:
        """Ends the group, and removes one lease for the caller to release."""
        self.end_reason = self.end_reason or "released"
        try:
            return self._leases.popleft()
        except IndexError:
            return None

    def abandon(self) -> None:
        """Releases the leases in the background, one after another."""
        self._heartbeats.forget(self._reservations)
        # Only a valid lease can end its reservations.
        paths = list(self._reservations.paths.values())
        while (lease := self.take_next()) is not None:
            lease._end("released")
            paths.append(lease._tenure.path)
        # No thread starts while the interpreter shuts down, or without file descriptors.
        with suppress(RuntimeError, OSError):
            self._heartbeats.give_up(paths, self._reservations.headers)

    def _end(self, reason: str | None) -> None:
        if not self.has_ended():
            self.end_reason = reason
            self.abandon()
