"""How the leases that a call names, and those that enclose it, protect its reads and writes."""

from __future__ import annotations

from .._http.endpoint import Identity
from .._leases import enclosing
from .._leases.blocks import current_worker
from .._leases.grant import Grant
from .._leases.read_versions import Entry, Rank, Read, ReadVersions, new_read
from ..errors import Conflict, Fenced
from .fencing import Leases, each, lock_name


class Coverage:
    """The leases of one call. Without `server`, only those that it names count, and the store keeps their records."""

    def __init__(self, server: Identity | None, lease: Leases | None) -> None:
        self._opts_out = lease == ()
        self._given = each(lease)
        # A read under a lock takes precedence over one under a claim.
        self._named = sorted((one for one in self._given if not one._is_internal), key=lambda one: not one._locks)
        self._scopes = [] if server is None else enclosing.covering(server)
        self._reading_scopes: list[enclosing.Scope] = []
        for scope in self._scopes:
            self._reading_scopes.append(scope)
            if scope.hides_outer_reads:
                break
        is_exclusive = self._reading_scopes or any(one._is_exclusive for one in self._named)
        self._states_versions = server is not None and bool(is_exclusive)

    @property
    def names_lease(self) -> bool:
        """Whether the program has passed a lease. An update's own lock does not count."""
        return bool(self._named)

    def note_read(self, key: str, version: int, rank: Rank = Rank.PLAIN) -> None:
        """Records a read. It has the highest rank for the leases that the call names."""
        if self._opts_out or not (self._named or self._reading_scopes):
            return
        read = new_read(version)
        for lease in self._named:
            lease._read_versions.note(key, Entry(read, Rank.LEASED))
        for scope in self._reading_scopes:
            is_named = any(scope.tenures.get(lease.resource) is lease._tenure for lease in self._named)
            scope.note_read(key, Entry(read, Rank.LEASED if is_named else rank))

    def note_unanswered(self, key: str) -> None:
        for lease in self._named:
            lease._read_versions.in_doubt.add(key)

    def read_version(self, key: str) -> int | None:
        """The version that a write of the key is computed from, if it was read."""
        if self._opts_out:
            return None
        return min((read.version for read in self._deciding(key)), default=None)

    def stated_version(self, key: str) -> int | None:
        """The same, unless the store's own record of a permit's or a reader's read protects the write."""
        is_in_doubt = any(key in lease._read_versions.in_doubt for lease in self._named)
        return self.read_version(key) if self._states_versions or is_in_doubt else None

    def note_write(self, key: str, created: int, based_on: int | None) -> None:
        """Follows a write that was `based_on` the remembered version, or else is any other change."""
        for read in self._deciding(key):
            is_own_change = read.reader() is current_worker() and created == read.version + 1
            if read.version == based_on or is_own_change:
                # A repeated write reports the version that it created at first.
                read.version = max(read.version, created)

    def refusal(self, key: str, conflict: Conflict) -> Fenced:
        """Records that the stated version was refused, and returns the error."""
        readers = [(versions, entry) for versions in self._records() if (entry := versions.get(key)) is not None]
        # A scope further out can hold the read of another task, which is still waiting to write.
        own = [entry.read for _, entry in readers if entry.read.reader() is current_worker()]
        for read in [*self._deciding(key), *own]:
            read.is_refused = True
        for versions, _ in readers[:1]:
            versions.was_outdated = True
        detail = (
            f"{key!r} has changed since it was read under this lock or claim, so this write was refused; earlier "
            "writes stay. Read the key again, or pass lease=() to overwrite it. To retry automatically, use "
            "memory.update, memory.update_all for several keys, or updates= for a task's results"
        )
        problem = {**conflict.problem, "status": 409, "code": "fenced", "reason": "changed", "detail": detail}
        return Fenced(detail, problem)

    def check_locks(self, consequence: str) -> None:
        """Raises `LeaseLost` inside the block of a lost lock. For a lease that the call names, the server decides."""
        if not self._opts_out:
            enclosing.check_locks(self._scopes, consequence, exempt=self._named)

    def carried(self, key: str) -> tuple[Grant, ...]:
        """The leases that a write of the key is sent under: at most one lock's and one claim's."""
        carried = list(self._given)
        for lease in self.enclosing_leases():
            is_relevant = not lease._locks or lease.resource == lock_name(key)
            if is_relevant and not any(other._locks == lease._locks for other in carried):
                carried.append(lease)
        return tuple(carried)

    def enclosing_leases(self) -> list[Grant]:
        """Those of the open blocks, innermost first."""
        return [] if self._opts_out else [lease for scope in self._scopes for lease in scope.leases()]

    def watched(self) -> tuple[Grant, ...]:
        """One lease of each block, whose loss ends the retries of a write. It stands for all of `lock_in_order`."""
        return () if self._opts_out else tuple(lease for scope in self._scopes for lease in scope.leases()[:1])

    def _records(self) -> list[ReadVersions]:
        return [*(lease._read_versions for lease in self._named), *(scope.versions for scope in self._reading_scopes)]

    def _deciding(self, key: str) -> list[Read]:
        """The nearest read, and those further out that outrank it. A refused one yields to the caller's own."""
        entries = [entry for versions in self._records() if (entry := versions.get(key)) is not None]
        if entries and entries[0].read.is_refused:
            usable = [entry for entry in entries if not entry.read.is_refused]
            entries = [entry for entry in usable if entry.read.reader() is current_worker()] or entries
        return [entry.read for entry in entries if entry is entries[0] or entry.outranks(entries[0].rank)]
