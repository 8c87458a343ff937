"""What the calling code holds, and what it has read.

A context variable lists the caller's scopes, innermost first, so tasks and `asyncio.to_thread` inherit them. Each
thread, task or job adds a `Scope` of its own at its first call, each `with` statement a `Block`, and leases without a
block a `Holding`. A read is noted in every scope that a lease covers, and a write states the nearest read of its key.

Any other thread inherits nothing, so it may be working for a block or serving unrelated requests. While the `Process`
holds a lease, such a thread's read counts within its job. Between two jobs, it counts only once a lock is lost.
"""

from __future__ import annotations

import math
import threading
import weakref
from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from functools import partial
from typing import NamedTuple

from .._http.endpoint import Endpoint, Identity
from .._runtime.deadline import now
from .._runtime.fork import PerProcess
from .._runtime.threads import runs_in_context_of_thread
from ..errors import Conflict, Fenced, LeaseLost
from . import read_versions
from .blocks import current_worker
from .enclosing_run import nearest_run
from .frames import Site
from .grant import Grant
from .read_versions import Rank, Read, Record, Relation, View
from .reads import Key, LatestKeys, Reads
from .tenure import VOLUNTARY, Tenure

# How many keys are remembered under a lease that can last for ever, and where no lease covers the caller.
MAX_KEYS = 100_000
MAX_LOOSE_KEYS = 10_000

# Without a limit, each task that starts its successor would add scopes.
MAX_CLOSED_SCOPES = 4

_context: ContextVar[tuple[Scope, ...]] = ContextVar("redfence scopes", default=())

_UNREAD = Record()


class Scope:
    """The reads of one thread, task or job. No scope keeps a lease alive, since a dropped one may be left to expire."""

    hides_outer_reads = False

    has_ended = False
    """After its end, it applies only to the tasks that have inherited it, which still state its versions."""

    is_void = False
    """Whether it applies to nobody, although contexts list it."""

    is_reserved = False
    """Whether it waits for the result of an acquisition."""

    def __init__(self, reads: Reads, outer: Sequence[Scope]) -> None:
        """Puts it in the caller's context, inside the `outer` scopes."""
        self.reads = reads
        self.process = _process.get()
        self.worker = weakref.ref(current_worker())
        _context.set((self, *outer))

    def is_own(self) -> bool:
        """Whether the calling thread or task has begun it."""
        return self.worker() is current_worker() and self.process is _process.get()

    def is_open(self) -> bool:
        """Whether it has a lease that covers reads. A lost one does, because its holder may not know of the loss."""
        return False

    def has(self, lease: Grant) -> bool:
        return False

    def tenures(self) -> list[Tenure]:
        return []

    def is_bounded(self) -> bool:
        """Whether it is open, and no maximum hold will end that."""
        return False

    def locks(self) -> list[Grant]:
        """Those whose loss stops the caller's writes."""
        return []

    def end(self) -> None:
        self.has_ended = True
        self.process.remove(self)
        if self.is_own():
            _context.set(tuple([scope for scope in _context.get() if scope is not self]))
        else:
            # It stays in its owner's context, and must not reach the tasks that start there later.
            self.is_void = True


class Block(Scope):
    """The scope of a `with` statement, or of a worker's function. The caller must end it."""

    def __init__(self, leases: Sequence[Grant]) -> None:
        first = leases[0]
        # A loop that claims tasks and starts an asyncio task for each must not make them share their reads.
        outer = [scope for scope in _without_old(own_scopes()) if not _was_handed_on(scope, first)]
        super().__init__(first._reads, outer)
        self.hides_outer_reads = first._is_in_worker
        self._tenures: list[Tenure] = []
        for lease in leases:
            self._tenures.append(lease._tenure)
            lease._reads = self.reads
        self.process.add(self)

    def is_open(self) -> bool:
        return not self.has_ended and self.process is _process.get()

    def has(self, lease: Grant) -> bool:
        return lease._reads is self.reads

    def tenures(self) -> list[Tenure]:
        return self._tenures

    def is_bounded(self) -> bool:
        return self.reads.is_bounded or self._tenures[0].reason is not None

    def leases(self) -> list[Grant]:
        """Those that their holder has not ended itself."""
        leases = []
        for tenure in self._tenures:
            lease = tenure.lease()
            if isinstance(lease, Grant) and not lease._is_given_up():
                leases.append(lease)
        return leases

    def locks(self) -> list[Grant]:
        return [lease for lease in self.leases() if lease._locks]

    def end(self) -> None:
        for tenure in self._tenures:
            self.process.note_end(tenure)
        super().end()


class Holding(Scope):
    """The leases that one thread or task holds without a block. They stop no write, and are not sent with one.

    Each covers its holder until it is released or left to expire; or if it is lost, until the next such acquisition.
    """

    def __init__(self, outer: Sequence[Scope]) -> None:
        super().__init__(Reads(), outer)
        self._locks: dict[Tenure, Endpoint] = {}
        self._claims: dict[Tenure, Endpoint] = {}

    def add(self, lease: Grant) -> None:
        tenure = lease._tenure
        self.is_void = False
        self.reads.is_bounded |= lease._reads.is_bounded
        with self.process.mutex:
            self._like(lease)[tenure] = lease._heartbeats._endpoint
        self.process.add(self)
        lease._leave_scopes += (partial(self._remove, tenure),)
        # This also keeps the scope alive while the lease is renewed, even if its task has ended.
        tenure.listen(partial(self._note_end, tenure))

    def drop_lost(self, new: Grant) -> None:
        """The program has gone on to a new lease. If none of that kind is held, it will not end the old ones."""
        with self.process.mutex:
            alike = self._like(new)
            if alike and all(tenure.ended() for tenure in alike):
                alike.clear()
                self._end_if_empty()

    def is_open(self) -> bool:
        if self.process is not _process.get():
            return False
        for tenure, endpoint in self._locks.copy().items():
            is_left_to_expire = tenure.expire_if_dropped or not tenure.renew or endpoint.closed
            if not (is_left_to_expire and tenure.ended()):
                return True
        for tenure, endpoint in self._claims.copy().items():
            # An expired claim can still complete its task.
            is_left_to_expire = tenure.lease() is None or endpoint.closed
            if not (is_left_to_expire and tenure.ended()):
                return True
        return False

    def has(self, lease: Grant) -> bool:
        return lease._tenure in self._like(lease)

    def tenures(self) -> list[Tenure]:
        with self.process.mutex:
            return [*self._locks, *self._claims]

    def is_bounded(self) -> bool:
        return self.reads.is_bounded or all(tenure.reason for tenure in self.tenures())

    def _like(self, lease: Grant) -> dict[Tenure, Endpoint]:
        return self._locks if lease._locks else self._claims

    def _note_end(self, tenure: Tenure) -> None:
        if not self.has_ended:
            self.process.note_end(tenure)

    def _remove(self, tenure: Tenure) -> None:
        with _process.get().mutex:
            self._locks.pop(tenure, None)
            self._claims.pop(tenure, None)
            self._end_if_empty()

    def _end_if_empty(self) -> None:
        if not (self._locks or self._claims or self.has_ended):
            self.end()


def own_scopes() -> Sequence[Scope]:
    """The scopes in the caller's context, to which it adds its own at its first call."""
    scopes = _context.get()
    if scopes and scopes[0].is_own():
        return scopes
    if scopes and runs_in_context_of_thread():
        # A pool's thread would belong for life to the block that happened to start it.
        scopes = ()
    Scope(Reads(), _without_old(scopes))
    return _context.get()


def hold(lease: Grant) -> None:
    """Covers the caller until it ends a lease that has no block. Overlapping leases share one scope."""
    for scope in own_scopes():
        if isinstance(scope, Holding) and scope.is_own():
            scope.drop_lost(lease)
    scopes = _without_old(own_scopes())
    innermost = next(scope for scope in scopes if not scope.is_void)
    if isinstance(innermost, Holding):
        innermost.add(lease)
    else:
        Holding(scopes).add(lease)


def reserve() -> Holding:
    """A scope for an acquisition that may run in another task, which cannot change the caller's context."""
    reserved = Holding(_without_old(own_scopes()))
    reserved.is_void = True
    reserved.is_reserved = True
    return reserved


def settle(reserved: Holding, lease: Grant | None) -> None:
    """Ends a reservation. In the caller's own task, `hold` has already covered it."""
    if lease is not None and lease._leave_scopes and not reserved.is_own():
        reserved.add(lease)
    else:
        reserved.end()
    reserved.is_reserved = False


def _was_handed_on(scope: Scope, lease: Grant) -> bool:
    return isinstance(scope, Holding) and scope.has(lease) and not scope.is_own()


def _without_old(scopes: Sequence[Scope]) -> Sequence[Scope]:
    """Leaves out the scopes that no longer apply, and all but the nearest closed ones that the caller has inherited."""
    if len(scopes) == 1:
        return scopes
    kept = []
    closed = 0
    for scope in scopes:
        if scope.is_void:
            applies = scope.is_reserved
        elif scope.is_own():
            applies = not scope.has_ended
        elif scope.is_open():
            applies = True
        else:
            closed += 1
            applies = closed <= MAX_CLOSED_SCOPES
        if applies:
            kept.append(scope)
    return kept


class LatestRead(NamedTuple):
    """The process's latest read of a key. A thread that inherits nothing may have been handed its value."""

    version: int
    time: float
    scope: weakref.ref[Scope] | None
    """The innermost open scope of the reader."""


class Guard(NamedTuple):
    """The write of an unread key may replace any version that it finds while `locks` are held."""

    locks: list[Grant]
    handed: LatestRead | None = None
    """Outside of all blocks: it may replace this version in any case."""


class Process:
    """What all threads share."""

    def __init__(self) -> None:
        # It protects all scopes too. The garbage collector or a signal handler can end a block while it is held.
        self.mutex = threading.RLock()
        self.latest: LatestKeys[LatestRead] = LatestKeys()
        # Those that have leases. Unlike a `WeakSet`, this can be copied while another thread changes it.
        self._scopes: set[weakref.ref[Scope]] = set()
        self._run = nearest_run()
        self._last_loss = -math.inf

    def add(self, scope: Scope) -> None:
        self._scopes.add(weakref.ref(scope, self._scopes.discard))

    def remove(self, scope: Scope) -> None:
        self._scopes.discard(weakref.ref(scope))

    def holds_lease(self) -> bool:
        return self._run is not None or any(scope.is_open() for scope in self._with_leases())

    def note_end(self, tenure: Tenure) -> None:
        if _is_lost(tenure):
            self._last_loss = now()

    def note_read(self, key: Key, read: Read, holder: Scope | None) -> None:
        """Keeps the read of an open scope in preference, because its locks are known."""
        earlier = None if holder else self._reader(key)
        if earlier is None:
            latest = LatestRead(read.version, now(), weakref.ref(holder) if holder else None)
            self.latest.put(key, latest, read.rank is Rank.HIT, MAX_LOOSE_KEYS)
            return
        record = earlier.reads.get(key) or _UNREAD
        known = read_versions.latest(record)
        if known and known.rank is Rank.REFUSED:
            # The block may be retrying, and have left the read to this thread.
            retry = Read(read.version, Rank.PLAIN)
            earlier.reads.replace(key, read_versions.after_read(View(Relation.NAMED, record), retry))

    def guard(self, key: Key) -> Guard | None:
        """For a caller that no lease covers."""
        handed = self.latest.get(key)
        if handed is None or not (self._last_loss > handed.time or self.holds_lease()):
            return None
        reader = self._reader(key)
        return Guard(reader.locks() if reader else [], handed)

    def has_lost_since(self, time: float) -> bool:
        """Whether it has lost a lease since then, or is still in the block of a lost one."""
        for scope in self._with_leases():
            # After a pause, the heartbeat thread may not have looked at the deadlines yet. This notes every loss.
            lost = [tenure for tenure in scope.tenures() if _is_lost(tenure)]
            if lost and isinstance(scope, Block):
                return True
        return self._last_loss > time or (self._run is not None and not self._run.held)

    def _with_leases(self) -> Iterator[Scope]:
        for reference in self._scopes.copy():
            if scope := reference():
                yield scope

    def _reader(self, key: Key) -> Scope | None:
        latest = self.latest.get(key)
        scope = latest.scope() if latest and latest.scope else None
        return scope if scope and scope.is_open() else None


_process = PerProcess(Process)


def _is_lost(tenure: Tenure) -> bool:
    """A lease that is not renewed is meant to expire."""
    return tenure.renew and tenure.ended() not in (None, *VOLUNTARY)


class Call:
    """The leases and reads that apply to one call of shared memory."""

    def __init__(self, server: Identity, leases: Sequence[Grant] | None, is_enclosed: bool = True) -> None:
        """`leases` is `None` if the call names none, and empty to opt out. Unless `is_enclosed`, only they apply."""
        self._server = server
        self._process = _process.get()
        self._opts_out = leases is not None and not leases
        self.named = [lease for lease in leases if not lease._is_internal] if leases else []
        """The leases that the program has passed. An update's own lock does not count."""
        self.blocks: list[Block] = []
        """The open ones, innermost first."""
        self._scopes: list[tuple[Scope, Relation]] = []
        """Those whose reads the caller sees, innermost first."""
        self._open: list[Scope] = []
        """Those of them that are open."""
        self._job: Site | None = None
        if is_enclosed:
            self._find_scopes()

    def leases(self) -> list[Grant]:
        """Those of the open blocks, innermost first."""
        leases = []
        for block in self.blocks:
            leases += block.leases()
        return leases

    def locks(self) -> list[Grant]:
        """Those of them that are no claims."""
        return [lease for block in self.blocks for lease in block.locks()]

    def check(self, consequence: str) -> None:
        """Raises `LeaseLost` in a lost block. For a named lease or an expired claim, the store decides."""
        for lease in self.leases():
            reason = None if lease in self.named else lease._tenure.ended()
            if reason and lease._locks:
                raise lock_is_lost(lease, reason, consequence)
            if reason == "stale":
                lease.check()

    def note_read(self, name: str, version: int, rank: Rank = Rank.PLAIN) -> None:
        """Records a read. It has the highest rank for the leases that the call names."""
        if self._opts_out:
            return
        key = (self._server, name)
        with self._process.mutex:
            if self.named:
                self._note_in_named(key, Read(version, Rank.LEASED))
            if self._is_outranked(key, Rank.LEASED if self.named else rank):
                return
            if self._open:
                self._note_in_scopes(key, Read(version, rank))
            elif self._scopes:
                self._note_in_job(key, Read(version, Rank.LEASED if self.named else rank))

    def note_unanswered(self, name: str) -> None:
        for lease in self.named:
            lease._reads.in_doubt.add((self._server, name))

    def read_version(self, name: str) -> int | None:
        """The version that a write of the key is computed from, if it was read."""
        if self._opts_out:
            return None
        with self._process.mutex:
            views = self._views((self._server, name))
        return read_versions.stated_version(list(views.values()))

    def guard(self, name: str) -> Guard | None:
        """What protects the write of a key that the caller has not read."""
        if locks := self.locks():
            return Guard(locks)
        if self._opts_out or self._open or not self._scopes:
            return None
        with self._process.mutex:
            return self._process.guard((self._server, name))

    def has_lost_since(self, time: float) -> bool:
        """Whether the process has lost any lease since then."""
        return self._process.has_lost_since(time)

    def note_write(self, name: str, created: int, based_on: int | None) -> None:
        """Follows a write that was `based_on` the remembered version, or else is any other change."""
        key = (self._server, name)
        with self._process.mutex:
            views = self._views(key)
            records = read_versions.after_write(list(views.values()), created, based_on)
            for reads, record in zip(views, records, strict=True):
                reads.replace(key, record)

    def note_guarded_write(self, name: str) -> None:
        """The read that the caller may have been handed is used up."""
        if not self._open:
            with self._process.mutex:
                self._process.latest.forget((self._server, name))

    def refusal(self, name: str, conflict: Conflict) -> Fenced:
        """Records that the stated version was refused, and returns the error."""
        key = (self._server, name)
        with self._process.mutex:
            views = self._views(key)
            for reads, record in zip(views, read_versions.after_refusal(list(views.values())), strict=True):
                reads.replace(key, record)
            for lease in self.named:
                lease._reads.was_outdated = True
            if self._open:
                self._open[0].reads.was_outdated = True
            else:
                # A handler of requests may never read the key again.
                self._forget(key)
        detail = (
            f"{name!r} has changed since it was read under a lock or claim of this process, so this write was refused; "
            "earlier writes stay. To retry automatically, use memory.update, memory.update_all for several keys, "
            "updates= for a task's results, or store.update in LangGraph. Otherwise read the key again. To discard "
            "the other change, call memory.write with lease=()"
        )
        problem = {**conflict.problem, "status": 409, "code": "fenced", "reason": "changed", "detail": detail}
        return Fenced(detail, problem)

    def _find_scopes(self) -> None:
        worker = current_worker()
        scopes: Sequence[Scope] = _context.get()
        # This is the first test of `own_scopes`, without asking for the thread and the process again.
        if not (scopes and scopes[0].worker() is worker and scopes[0].process is self._process):
            scopes = own_scopes()
        sees_reads = True
        for scope in scopes:
            is_own = scope.worker() is worker and scope.process is self._process
            if scope.is_void or (scope.has_ended and is_own):
                continue
            is_open = scope.is_open()
            if is_open and isinstance(scope, Block) and not self._opts_out:
                self.blocks.append(scope)
            if sees_reads:
                self._scopes.append((scope, Relation.OWN if is_own else Relation.INHERITED))
                sees_reads = not scope.hides_outer_reads
                if is_open:
                    self._open.append(scope)

    def _named_reads(self, named: Sequence[Grant]) -> list[Reads]:
        """Those of these leases that no scope of the caller has already."""
        enclosing = [scope.reads for scope in self._open]
        return [lease._reads for lease in named if lease._reads not in enclosing]

    def _views(self, key: Key) -> dict[Reads, View]:
        """The records of the key that count for the caller, by where they are kept."""
        views = {}
        for scope, relation in self._scopes:
            record = scope.reads.get(key)
            if record and record.own and not _counts(record.own):
                record = Record(None, record.helpers)
            if record:
                views[scope.reads] = View(relation, record)
        if self.named:
            # A read that names a lock takes precedence over one under a claim.
            locks = [lease for lease in self.named if lease._locks and _was_named(lease, key)]
            for reads in self._named_reads(locks or self.named):
                if record := reads.get(key):
                    views[reads] = View(Relation.NAMED, record)
        return views

    def _is_outranked(self, key: Key, rank: Rank) -> bool:
        """Whether the caller has made a more deliberate read, which a write must still be computed from."""
        for scope, relation in self._scopes:
            record = scope.reads.get(key) if relation is Relation.OWN else None
            if record and record.own and record.own.rank > rank and _counts(record.own):
                return True
        return False

    def _note_in_named(self, key: Key, read: Read) -> None:
        for reads in self._named_reads(self.named):
            _note(reads, Relation.NAMED, key, read, MAX_KEYS if reads.is_bounded else None)

    def _note_in_scopes(self, key: Key, read: Read) -> None:
        """Notes a read from the outermost open scope inward. The scopes without leases follow the one around them."""
        noted = None
        limit = None
        for scope, relation in reversed(self._scopes):
            if scope in self._open:
                is_named = any(map(scope.has, self.named))
                noted = Read(read.version, Rank.LEASED) if is_named else read
                limit = MAX_KEYS if scope.is_bounded() else None
            if noted is not None:
                _note(scope.reads, relation, key, noted, limit)
        self._process.note_read(key, read, self._open[0])

    def _note_in_job(self, key: Key, read: Read) -> None:
        # Such a task has outlasted its block, or runs in a forked child.
        has_left_block = any(isinstance(scope, Block) for scope, _ in self._scopes)
        if not (has_left_block or self._process.holds_lease()):
            self._forget(key)
            return
        # The hits of a search share it.
        self._job = self._job or Site.of_job()
        own, _ = self._scopes[0]
        own.reads.put(key, Record(read._replace(job=self._job)), read.rank is Rank.HIT, MAX_LOOSE_KEYS)
        self._process.note_read(key, read, None)

    def _forget(self, key: Key) -> None:
        self._process.latest.forget(key)
        for scope, _ in self._scopes:
            scope.reads.forget(key)


def lock_is_lost(lease: Grant, reason: str, consequence: str) -> LeaseLost:
    """The error of a call that the lock of a block has stopped."""
    return LeaseLost(f"the lock on {lease.resource!r} is lost ({reason}), so {consequence}", reason=reason)


def _counts(read: Read) -> bool:
    return read.job is None or read.job.encloses_caller()


def _was_named(lease: Grant, key: Key) -> bool:
    """Whether a read of the key has named the lease."""
    return any(read and read.rank is Rank.LEASED for read in lease._reads.get(key) or _UNREAD)


def _note(reads: Reads, relation: Relation, key: Key, read: Read, limit: int | None) -> None:
    record = read_versions.after_read(View(relation, reads.get(key) or _UNREAD), read)
    reads.put(key, record, read.rank is Rank.HIT, limit)
