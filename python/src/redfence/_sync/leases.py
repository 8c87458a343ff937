"""Leases, and the locks that acquire them."""

# Written by make_sync.py from _async: change that.

from __future__ import annotations

import logging
import re
import weakref
from abc import ABC, abstractmethod
from asyncio import CancelledError
from collections.abc import Iterable
from contextlib import ExitStack
from types import TracebackType
from typing import Any

from .._leases.acquired import Acquired
from .._leases.arguments import check_name, check_wait, explains_arguments
from .._leases.blocks import OpenBlocks, current_worker
from .._runtime.deadline import now
from .._leases import enclosing
from .._leases.decorator import F, locking
from .._leases.frames import Site
from .._leases.grant import Wanted, milliseconds, permit_name, read_ticket
from .._leases.nesting import Nesting
from .._leases.runs import current_run
from .._leases.tenure import VOLUNTARY, Tenure, lease_path
from ..errors import Busy, LeaseLost, RedfenceError, Rejected, Unknown, _is_transient
from .acquiring import refreshed, request
from .client_like import ClientLike
from .min_hold import MinHold
from .queues import turn
from .waiting import Block, Waitable, sleep

# How long a release waits for a server that is restarting.
RELEASE_FOR = 5.0

# The number of reader slots of a read-write lock.
MAX_READERS = 16

# The most names that a server accepts in one request.
MAX_BATCH = 100

log = logging.getLogger("redfence")


class Lease(Waitable):
    """A lock that is held, and extended in the background until it is released.

    In a `with` statement, it behaves like the block of `lock`, whose end releases it.
    """

    _scope: enclosing.Block | None = None

    _granted: _Granted | None = None

    def __init__(self, client: ClientLike, resource: str, sent: float, answer: dict[str, Any]) -> None:
        super().__init__(client.transport.heartbeats.get(), resource, sent, answer)
        self._client = client
        # What the acquisition has read for a locked update, if anything.
        self._first_read: dict[str, Any] | None = answer.get("read")
        if (run := current_run()) is not None:
            run.note_lease(self._tenure)

    def extend(self, ttl: float | None = None) -> float:
        """Holds the lock for `ttl` seconds from now, by default its own TTL, and returns `remaining`.

        This never shortens the lease, and never exceeds `max_hold`. Raises `LeaseLost` if the lease has ended.
        """
        self.check()
        body = self._tenure.renewal if ttl is None else {"ttl_ms": milliseconds("ttl", ttl)}
        sent = now()
        try:
            answer = self._client.transport.call_again(
                "POST", f"{self._tenure.path}/heartbeat", json=body, leases=self
            )
        except LeaseLost as error:
            if not _is_transient(error):
                self._end(error.reason)
            raise
        self._tenure.deadline.extend(sent, answer.json())
        self.check()
        return self.remaining

    def release(self) -> str:
        """Gives the lock back: `released`; `not_held` if it was lost; `unknown` if it ends with its TTL.

        If a valid lease expires while its release is under way, the result is `unknown`, and not `not_held`.
        During a `min_hold` the result is `kept`: the lease ends now, and the lock stays held until the hold ends.
        """
        before = self.lost_reason
        if before in ("forked", "detached"):
            return "not_held"
        try:
            was_held = before is None or self._is_release_due
            self._is_release_due = False
            self._end("released")
            outcome = self._keep() if self._tenure.is_kept() else self._delete()
        except BaseException:
            self._abandon()
            raise
        if was_held and outcome == "not_held":
            # After the deadline, the lock may have expired on the way. This is the protocol's rule R31.
            if self._tenure.deadline.remaining() <= 0:
                outcome = "unknown"
            else:
                self._tenure.reason = outcome
        log.debug("the release of %r with token %s ended as %s", self.resource, self.token, outcome)
        return outcome

    def __enter__(self) -> Lease:
        if self._tenure.has_open_block:
            raise Rejected(f"the lease on {self.resource!r} is in a block already, and an inner one would release it")
        self._tenure.worker = weakref.ref(current_worker())
        granted = _Granted(self._client, self)
        granted.__enter__()
        self._granted = granted
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        granted = self._granted
        self._granted = None
        assert granted is not None
        try:
            granted.__exit__(kind, error, trace)
        finally:
            # A lost lease is not released, but its holder is done with it.
            if not self._is_given_up():
                self._end("released")

    def _end_scope(self) -> None:
        if self._scope is not None:
            self._scope.end()

    def _share(self) -> None:
        """Marks a permit or a read lock. They cover only the calls that name them."""
        self._is_exclusive = False
        self._reads.is_bounded = True

    def _keep(self) -> str:
        self._heartbeats.release_after_hold(self._tenure)
        try:
            # This extends nothing. Like a release, it reveals a loss since the last heartbeat.
            self._client.transport.call("POST", f"{self._tenure.path}/heartbeat", json={"ttl_ms": 1})
        except RedfenceError as error:
            if isinstance(error, LeaseLost) and self._tenure.is_kept():
                return "not_held"
        return "kept"

    def _delete(self) -> str:
        if self._tenure.is_offered:
            return "unknown"
        until = min(self._tenure.deadline.until, now() + RELEASE_FOR)
        # A heartbeat can meet this release at another server, and remove the keys before it.
        uncertain = self._tenure.has_heartbeat_under_way()
        while True:
            try:
                answer = self._client.transport.call("DELETE", self._tenure.path)
                outcome: str = answer.json()["outcome"]
                # An earlier attempt may be what ended the lease.
                return "unknown" if uncertain and outcome == "not_held" else outcome
            except RedfenceError as error:
                if now() + 0.1 >= until or not _is_transient(error):
                    return "unknown"
                uncertain = uncertain or isinstance(error, Unknown)
            sleep(0.1)


class Scope(ABC):
    """Holds a lease for the duration of each `with` block."""

    def __init__(self, client: ClientLike, resource: str) -> None:
        self._client = client
        self._resource = resource
        self._blocks: OpenBlocks[tuple[Lease, Block]] = OpenBlocks()
        self._acquired = Acquired()
        # False where other code decides how the lease covers the caller's memory calls.
        self._encloses = True

    @explains_arguments
    def acquire(self, *, expire_if_dropped: bool = False) -> Lease:
        """Obtains the lease without a block. See the client's `acquire` for `expire_if_dropped`."""
        return self._held(self._obtain(), expire_if_dropped)

    def release(self) -> None:
        """Releases the latest lease that the calling thread or task has acquired through this object.

        Raises `Rejected` if there is none, and `LeaseLost` if it was lost. Others can call the lease's own `release`.
        """
        # This is no coroutine, since `asyncio.shield` and `wait_for` would run that in another task.
        in_blocks = [lease for lease, _ in self._blocks.own() if not lease._is_given_up()]
        lease = self._acquired.newest(current_worker()) or (in_blocks[-1] if in_blocks else None)
        if lease is None:
            raise Rejected(
                f"this thread or task holds no lease on {self._resource!r} through this lock object; to release "
                "elsewhere, keep the lease that acquire returns, and call lease.release()"
            )
        lease._tenure.pinned = None
        return self._release(lease)

    def _release(self, lease: Lease) -> None:
        lease.release()
        self._check_end(lease, None)

    def _check_end(self, lease: Lease, cause: BaseException | None) -> None:
        reason = lease.lost_reason or "released"
        if reason not in VOLUNTARY:
            raise LeaseLost(
                f"the lock on {self._resource!r} was lost ({reason}) before the work ended", reason=reason
            ) from cause

    @abstractmethod
    def _obtain(self) -> Lease: ...

    def _held(self, lease: Lease, expire_if_dropped: bool) -> Lease:
        lease._tenure.expire_if_dropped = expire_if_dropped
        if not lease._is_internal:
            self._acquired.add(lease)
        if self._encloses and lease._is_exclusive:
            enclosing.hold(lease)
        return lease

    def __enter__(self) -> Lease:
        lease = self._obtain()
        try:
            # The response can arrive after the lease has expired.
            lease.check()
            lease._tenure.site = Site.of_block()
            lease._tenure.in_generator = self._blocks.enter((lease, Block(lease)))
            lease._tenure.has_open_block = True
            if self._encloses and lease._is_exclusive:
                lease._scope = enclosing.Block([lease])
        except BaseException:
            self._blocks.abort()
            lease._cancel_min_hold()
            lease._abandon()
            raise
        return lease

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        entry = None
        try:
            lease, block = entry = self._blocks.exit()
            lease._tenure.has_open_block = False
            lease._end_scope()
            failed = block.leave(kind)
            if isinstance(error, (KeyboardInterrupt, CancelledError)):
                lease._cancel_min_hold()
            # A lock that is lost is left to its TTL: nothing may hold up the news.
            if lease._needs_release:
                lease.release()
        except BaseException:
            # Ctrl-C can arrive in any of these calls.
            entry = entry or self._blocks.abort()
            if entry is not None:
                entry[0]._end_scope()
                if entry[0]._needs_release:
                    entry[0]._abandon()
            raise
        if not failed:
            self._check_end(lease, error)


class Lock(Scope):
    """A lock for a `with` block, or for each call of a function that it decorates."""

    def __init__(self, client: ClientLike, resource: str, *, renew: bool = True, **terms: Any) -> None:
        check_name(resource)
        check_wait(terms["wait"])
        super().__init__(client, resource)
        self._renew = renew
        self._terms = terms

    @explains_arguments
    def try_acquire(self, *, expire_if_dropped: bool = False) -> Lease | None:
        """Acquires it without waiting. Returns `None` if another client holds it."""
        try:
            return self._held(self._acquire({**self._terms, "wait": 0}), expire_if_dropped)
        except Busy:
            return None

    def locked(self) -> bool:
        """Whether any client holds it."""
        return self._client.locked(self._resource)

    def __call__(self, function: F) -> F:
        """Holds the lock during each call of a function or coroutine function."""
        terms = {**self._terms, "renew": self._renew}
        blocking, asynchronous = self._client.blocking, self._client.asynchronous
        return locking(function, blocking.lock(self._resource, **terms), asynchronous.lock(self._resource, **terms))

    def _obtain(self) -> Lease:
        return self._acquire(self._terms)

    def _acquire(self, terms: dict[str, Any]) -> Lease:
        terms = dict(terms)
        terms.setdefault("has_min_hold", bool(terms.get("min_hold")))
        hold = MinHold(terms.pop("min_hold", 0), terms["ttl"], terms["max_hold"])
        terms["ttl"] = hold.ttl
        wanted = Wanted(self._resource, self._client.name, **terms)
        heartbeats = self._client.transport.heartbeats.get()
        nesting = Nesting(heartbeats, self._resource, terms.get("mode"), terms.get("permits"))
        [lease] = _acquired(self._client, wanted, [nesting], terms, self._renew, hold)
        if terms.get("permits") is not None or terms.get("mode") == "read":
            lease._share()
        if terms.get("mode") == "leader":
            lease._reads.is_bounded = True
        return lease


class InternalLock(Lock):
    """A lock that an update takes for itself. It does not cover the memory calls of the update's function."""

    def __init__(self, client: ClientLike, resource: str, **terms: Any) -> None:
        super().__init__(client, resource, note=None, max_hold=None, **terms)
        self._encloses = False

    def _obtain(self) -> Lease:
        lease = super()._obtain()
        lease._is_internal = True
        return lease


def _acquired(
    client: ClientLike,
    wanted: Wanted,
    names: list[Nesting],
    terms: dict[str, Any],
    renew: bool,
    hold: MinHold,
) -> list[Lease]:
    """One lease for each of `names`. If the caller is interrupted, it has none."""
    leases: list[Lease] = []
    answer = None
    wait = 0 if any(map(Nesting.is_deadlock, names)) else terms["wait"]
    try:
        with turn(client.transport.endpoint, names[0].resource, wait):
            try:
                sent, answer = request(client.transport, wanted, names)
            except Rejected as refusal:
                hold.explain(refusal)
                raise
            grants = answer.json()
            for name, grant in zip(names, grants.get("leases", [grants]), strict=True):
                since, latest = refreshed(client.transport, sent, grant)
                leases.append(lease := Lease(client, grant.get("resource", name.resource), since, latest))
                lease._tenure.renew = renew
                name.record(lease._tenure, bounded=terms.get("max_hold") is not None)
                log.debug("acquired %r with token %s", lease.resource, lease.token)
        hold.store(leases)
    except BaseException as error:
        for lease in leases:
            lease._end("released")
        if answer is not None:
            client.transport.heartbeats.get().release_all(answer.json())
        for name in names:
            log.debug("did not acquire %r: %s: %s", name.resource, type(error).__name__, str(error))
        raise
    return leases


class Semaphore(Lock):
    """One permit for a `with` block, or for each call of a function that it decorates."""

    def locked(self) -> bool:
        """Whether every permit is held."""
        for index in reversed(range(self._terms["permits"])):
            if not self._client.locked(permit_name(self._resource, index)):
                return False
        return True

    def __call__(self, function: F) -> F:
        """Holds a permit during each call of a function or coroutine function."""
        name, terms = self._resource, {**self._terms, "renew": self._renew}
        blocking, asynchronous = self._client.blocking, self._client.asynchronous
        return locking(function, blocking.semaphore(name, **terms), asynchronous.semaphore(name, **terms))


class ReadWriteLock(Lock):
    """One side of a read-write lock, for a `with` block or for each call of a function that it decorates."""

    def locked(self) -> bool:
        """Whether a writer or any reader holds it."""
        for name in [self._resource, *(f"{self._resource}/reader-{index}" for index in range(MAX_READERS))]:
            if self._client.locked(name):
                return True
        return False

    def __call__(self, function: F) -> F:
        """Holds the lock during each call of a function or coroutine function."""
        name, terms = self._resource, {**self._terms, "renew": self._renew}
        blocking, asynchronous = self._client.blocking, self._client.asynchronous
        if terms.pop("mode") == "read":
            return locking(function, blocking.read_lock(name, **terms), asynchronous.read_lock(name, **terms))
        return locking(function, blocking.write_lock(name, **terms), asynchronous.write_lock(name, **terms))


class Handover(Scope):
    """A lease that its previous holder detached. It keeps its fencing token, and raises `LeaseLost` if it has ended."""

    def __init__(self, client: ClientLike, ticket: str) -> None:
        resource, self._grant = read_ticket(ticket)
        super().__init__(client, resource)

    def _obtain(self) -> Lease:
        sent = now()
        answer = self._client.transport.call_again("POST", f"{lease_path(self._grant['lease_id'])}/heartbeat")
        lease = Lease(self._client, self._resource, sent, {**self._grant, **answer.json()})
        Nesting(lease._heartbeats, self._resource).record(lease._tenure)
        if re.search(r"/(permit|reader)-[0-9]+\Z", lease.resource):
            lease._share()
        return lease


class _Granted(Scope):
    """The block of a lease that is already held."""

    def __init__(self, client: ClientLike, lease: Lease) -> None:
        super().__init__(client, lease.resource)
        self._lease = lease

    def _obtain(self) -> Lease:
        return self._lease


class Locks:
    """Several locks for a `with` block: all of them, or none."""

    def __init__(self, client: ClientLike, resources: Iterable[str], **terms: Any) -> None:
        if isinstance(resources, (str, bytes)):
            raise TypeError(f"lock_in_order takes a list of names; to lock {resources!r}, pass [{resources!r}]")
        resources = list(resources)
        for resource in resources:
            check_name(resource)
        check_wait(terms["wait"])
        self._client = client
        # Everybody takes them in this order, so that no two clients wait for each other.
        self._resources = sorted(set(resources))
        self._terms: dict[str, Any] = {"max_hold": None, **terms}
        self._blocks: OpenBlocks[ExitStack] = OpenBlocks()

    def __enter__(self) -> dict[str, Lease]:
        terms = dict(self._terms)
        wait = terms.pop("wait")
        until = None if wait is None else now() + wait
        terms["has_min_hold"] = bool(terms.get("min_hold"))
        hold = MinHold(terms.pop("min_hold", 0), terms["ttl"], terms["max_hold"])
        terms["ttl"] = hold.ttl
        granted = self._request({**terms, "wait": wait}, hold)
        try:
            with ExitStack() as held:
                leases: dict[str, Lease] = {}
                for lease in granted:
                    leases[lease.resource] = held.enter_context(_member(_Granted(self._client, lease)))
                for resource in () if granted else self._resources:
                    left = None if until is None else max(0.0, until - now())
                    lock = Lock(self._client, resource, wait=left, **terms)
                    try:
                        leases[resource] = held.enter_context(_member(lock))
                    except Rejected as refusal:
                        hold.explain(refusal)
                        raise
                    # The oldest lease is the first to be lost in an outage. The others are checked at the end.
                    next(iter(leases.values())).check()
                if not granted:
                    for lease in leases.values():
                        lease.check()
                    hold.store(leases.values())
                # All releases begin together, so that a slow one does not make the next lease expire.
                for lease in leases.values():
                    held.callback(lease._begin_release)
                # The link ends first, so that the locks that remain are released.
                held.callback(_link, list(leases.values()), ())
                _link(leases.values(), tuple(lease._tenure for lease in leases.values()))
                for lease in granted[:1]:
                    lease.check()
                if leases:
                    held.callback(enclosing.Block(list(leases.values())).end)
                self._blocks.enter(held.pop_all())
        except BaseException:
            for lease in granted:
                if lease.held:
                    lease._cancel_min_hold()
                    lease._abandon()
            raise
        return leases

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._blocks.exit().__exit__(kind, error, trace)

    def _request(self, terms: dict[str, Any], hold: MinHold) -> list[Lease]:
        """All leases; or none, if there is one lock or there are too many."""
        if not 2 <= len(self._resources) <= MAX_BATCH:
            return []
        wanted = Wanted(self._resources, self._client.name, **terms)
        heartbeats = self._client.transport.heartbeats.get()
        names = [Nesting(heartbeats, resource) for resource in self._resources]
        return _acquired(self._client, wanted, names, terms, True, hold)


def _member(block: Scope) -> Scope:
    """One lock of several, which cover the caller's memory calls together."""
    block._encloses = False
    return block


def _link(leases: Iterable[Lease], tenures: tuple[Tenure, ...]) -> None:
    for lease in leases:
        lease._companions = tenures
