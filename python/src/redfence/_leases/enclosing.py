"""Which exclusive locks and claims the calling code holds.

They are kept in a context variable, so the tasks that this code starts, and `asyncio.to_thread`, inherit them.

A lease without a block covers the thread or task that acquired it until it is released, or if it is lost, until the
next such acquisition. Tasks that outlast their block send no lease, but still state the versions that they read.
`complete(lease=())` does not undo a read with `lease=claim`. For an idempotency key, another stated version is a new
attempt, and a write that was applied can be repeated even in a lost block. If a lock around `work` is lost, `work`
raises `LeaseLost` instead of starting another task.
"""

from __future__ import annotations

import copy
import weakref
from collections.abc import Sequence
from contextvars import ContextVar
from functools import partial

from .._http.endpoint import Identity
from .._runtime.fork import this_process
from ..errors import LeaseLost
from .blocks import current_worker
from .grant import Grant
from .read_versions import Entry, ReadVersions
from .tenure import Tenure

# The innermost comes last.
_scopes: ContextVar[tuple[Scope, ...]] = ContextVar("redfence scopes", default=())


class Scope:
    """The leases of one `with` block, or those that one thread or task holds without a block.

    It refers to no lease object, because a lease that its program has dropped may be left to expire.
    """

    server: Identity | None = None
    """`None` until it has a lease."""
    is_of_locks = False
    hides_outer_reads = False
    is_reserved = False
    """Whether it waits for the result of an acquisition."""
    _is_branch = False
    _is_discarded = False

    def __init__(self, versions: ReadVersions, is_block: bool) -> None:
        self.is_block = is_block
        self.versions = versions
        self.tenures: dict[str, Tenure] = {}
        """By name. It is empty once the scope has ended."""
        self._process = this_process()
        self._owner = weakref.ref(current_worker())

    def add(self, lease: Grant) -> None:
        self._endpoint = lease._heartbeats._endpoint
        self.server = self._endpoint.identity
        self.is_of_locks = lease._locks
        self.hides_outer_reads = self.is_block and lease._is_in_worker
        self.tenures[lease.resource] = lease._tenure
        self.versions.is_bounded |= lease._read_versions.is_bounded
        if not self.is_block:
            lease._leave_scopes += (partial(self._remove, lease._tenure),)

    def branch(self) -> Scope:
        """A scope of the same leases for the calling thread or task, which has inherited this one."""
        branch = copy.copy(self)
        branch.versions = ReadVersions()
        branch.versions.is_bounded = self.versions.is_bounded
        branch._owner = weakref.ref(current_worker())
        branch._is_branch = True
        return branch

    def is_own(self) -> bool:
        """Whether the calling thread or task has begun it."""
        return self._owner() is current_worker()

    def applies(self) -> bool:
        """Whether it covers the caller. After its end, it covers only the tasks that have inherited it."""
        if self._process != this_process():
            return False
        if self._is_branch:
            return bool(self.tenures) and self._owner() is not None
        return bool(self.tenures) or self.is_reserved or not (self._is_discarded or self.is_own())

    def is_held(self) -> bool:
        """Whether one of its leases is valid."""
        try:
            return any(tenure.ended() is None for tenure in self.tenures.values())
        except RuntimeError:
            # Another thread has released one meanwhile.
            return self.is_held()

    def note_read(self, key: str, entry: Entry) -> None:
        """Goes on after a loss, because the caller may not know of it."""
        if not self.is_held():
            self.versions.is_bounded = True
            if self._has_lapsed():
                self.versions.forget(key)
                return
        self.versions.note(key, entry)

    def leases(self) -> list[Grant]:
        """Those of an open block that their holder has not ended itself."""
        leases = [tenure._lease() for tenure in self.tenures.copy().values()] if self.is_block else []
        return [lease for lease in leases if isinstance(lease, Grant) and not lease._is_given_up()]

    def end(self) -> None:
        self.tenures = {}
        if self.is_own():
            _scopes.set(tuple(scope for scope in _scopes.get() if scope is not self))
        else:
            # It stays in its owner's context, and must not reach the tasks that start there later.
            self._is_discarded = True

    def _remove(self, tenure: Tenure) -> None:
        if self.tenures.get(tenure.resource) is tenure:
            self.tenures.pop(tenure.resource, None)
            if not self.tenures:
                self.end()

    def _has_lapsed(self) -> bool:
        """For a scope that is not held: whether the program has left its leases to expire."""
        tenures = self.tenures.copy().values()
        if self.is_block or not tenures:
            return False
        if self._endpoint.closed:
            return True
        if self.is_of_locks:
            return all(tenure.expire_if_dropped or not tenure.renew for tenure in tenures)
        # An expired claim can still complete its task.
        return all(tenure._lease() is None for tenure in tenures)


def enter(leases: Sequence[Grant]) -> Scope:
    """Begins the scope of a block, which the caller must end."""
    first = leases[0]
    scope = Scope(first._read_versions, is_block=True)
    for lease in leases:
        lease._read_versions = scope.versions
        scope.add(lease)
    # A loop that claims tasks and starts an asyncio task for each must not make them share their reads.
    outer = [each for each in _applying() if each.is_own() or each.is_block or not _holds(each, first)]
    _scopes.set((*outer, scope))
    return scope


def hold(lease: Grant) -> None:
    """Covers the caller until it ends a lease that has no block. Overlapping leases share one scope."""
    scopes = [scope for scope in _applying() if not _is_left_behind(scope, lease)]
    scope = _joinable(scopes, lease)
    if scope is None:
        scope = Scope(ReadVersions(), is_block=False)
        scopes.append(scope)
    scope.add(lease)
    _scopes.set(tuple(scopes))


def reserve() -> Scope:
    """A scope for an acquisition that may run in another task, which cannot change the caller's context."""
    scope = Scope(ReadVersions(), is_block=False)
    scope.is_reserved = True
    _scopes.set((*_applying(), scope))
    return scope


def settle(reserved: Scope, lease: Grant | None) -> None:
    """Ends a reservation. In the caller's own task, `hold` has already covered it."""
    if lease is not None and lease._leave_scopes and not reserved.is_own():
        reserved.add(lease)
    else:
        reserved.end()
    reserved.is_reserved = False


def covering(server: Identity) -> list[Scope]:
    """The scopes that cover a call to this server, innermost first."""
    for scope in _scopes.get():
        if scope.tenures and not (scope.is_block or scope._is_branch or scope.is_own()):
            _branch_from(scope)
    return [scope for scope in reversed(_scopes.get()) if scope.server == server and scope.applies()]


def check_locks(scopes: Sequence[Scope], consequence: str, exempt: Sequence[Grant] = ()) -> None:
    """Raises `LeaseLost` if the lock of an open block is lost."""
    for scope in scopes:
        for lease in scope.leases() if scope.is_of_locks else ():
            reason = lease._tenure.ended()
            if reason is not None and lease not in exempt:
                raise LeaseLost(f"the lock on {lease.resource!r} is lost ({reason}), so {consequence}", reason=reason)


def _branch_from(inherited: Scope) -> None:
    """Keeps the caller's reads apart from its siblings', each of which may have been handed another of the leases."""
    scopes = _applying()
    family = [index for index, scope in enumerate(scopes) if scope.tenures is inherited.tenures]
    if family and not scopes[family[-1]].is_own():
        scopes.insert(family[-1] + 1, inherited.branch())
        _scopes.set(tuple(scopes))


def _applying() -> list[Scope]:
    """Leaves out all but the innermost that has ended, or each task that starts its successor would add one."""
    scopes = [scope for scope in _scopes.get() if scope.applies()]
    ended = [scope for scope in scopes if not (scope.tenures or scope.is_reserved)]
    return [scope for scope in scopes if scope not in ended[:-1]]


def _holds(scope: Scope, lease: Grant) -> bool:
    return scope.tenures.get(lease.resource) is lease._tenure


def _is_alike(scope: Scope, lease: Grant) -> bool:
    is_same_server = scope.server == lease._heartbeats._endpoint.identity
    return is_same_server and not scope.is_block and scope.is_of_locks == lease._locks


def _is_left_behind(scope: Scope, new: Grant) -> bool:
    """Whether the program has gone on to a new lease without ending its lost ones."""
    return _is_alike(scope, new) and not scope.is_held()


def _joinable(scopes: Sequence[Scope], lease: Grant) -> Scope | None:
    for scope in reversed(scopes):
        if scope.is_block:
            return None
        if _is_alike(scope, lease) and scope.is_own() and not scope._is_branch:
            return scope
    return None
