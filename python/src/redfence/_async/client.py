"""The methods of the client."""

from __future__ import annotations

import os
from abc import abstractmethod
from collections.abc import Callable, Iterable
from functools import cached_property
from typing import TYPE_CHECKING, Any

from .._runtime.deadline import now
from .._runtime.shared_object import SharedObject
from .._files.content import Format
from .._leases.arguments import explains_arguments
from .._leases.fencing import Leases
from ..errors import NoQuorum, Rejected
from ..server import PROGRAM_ADVICE, Server
from .budgets import AsyncBudget
from .election import AsyncElection
from .entering import covers_caller, enterable
from .files import AsyncFileUpdate
from .leases import AsyncHandover, AsyncLease, AsyncLock, AsyncLocks, AsyncReadWriteLock, AsyncSemaphore
from .memory import AsyncMemory, json_memory
from .tasks import AsyncTasks
from .transport import RETRY_FOR, AsyncTransport, path
from .waiting import sleep

if TYPE_CHECKING:
    from .._servers.shared import SharedServer


class AsyncBaseClient(SharedObject):
    """One form of the client. `_clients` ties it to the other."""

    def __init__(
        self,
        url: str | None = None,
        *,
        token: str | None = None,
        name: str | None = None,
        verify: Any = True,
        server: Server | SharedServer | None = None,
    ) -> None:
        """Connects when it is first used.

        `url` is what the server printed; default: REDFENCE_URL, or http://127.0.0.1:7420. `token` is a bearer token;
        default: REDFENCE_AUTH_TOKEN. `name` is shown to those who wait for a lock; default: host and process.
        `verify` is an `ssl.SSLContext` for certificates of your own. `server` is ended with this client.

        A forked child can use the client and opens its own connections. Leases stay with the parent.
        """
        self._server = server
        self.transport = AsyncTransport(server.url if server else url, token, verify)
        if isinstance(server, Server):
            self.transport.endpoint.upgrade_advice = PROGRAM_ADVICE
        self.transport.given_name = name

    @property
    def name(self) -> str:
        """The holder name that waiters see, and that the server logs with each write."""
        return self.transport.name

    @name.setter
    def name(self, name: str) -> None:
        self.transport.given_name = name

    @property
    @abstractmethod
    def blocking(self) -> Any:
        """This client with blocking methods."""

    @property
    @abstractmethod
    def asynchronous(self) -> Any:
        """This client with async methods, for any event loop."""

    @property
    def url(self) -> str:
        """The server: another process can use it too."""
        return self.transport.url

    @explains_arguments
    def lock(
        self,
        resource: str,
        *,
        wait: float | None = 60,
        ttl: float = 10,
        note: str | None = None,
        max_hold: float | None = None,
        min_hold: float = 0,
        renew: bool = True,
    ) -> AsyncLock:
        """A lock for a `with` block, which extends it and releases it at the end.

        Waits for at most `wait` seconds if somebody else holds it, then raises `Busy`; 0 tries once, `None` has no
        limit. If this process dies, others wait for `ttl` seconds. With `renew=False` only `lease.extend` extends it.
        The lock is not reentrant: a caller that waits for its own lease gets `AlreadyHeld`. It can decorate a function.

        `min_hold` keeps the lock for that many seconds from its acquisition, even if the block or the process ends
        earlier. With `wait=0`, a late client then skips a job that has run. Only `KeyboardInterrupt` or a cancellation
        in the block ends the hold early. Raises `Unsupported` if the server or its back end cannot store the hold.
        """
        return AsyncLock(self, resource, wait=wait, ttl=ttl, note=note, max_hold=max_hold, min_hold=min_hold, renew=renew)

    @explains_arguments
    def semaphore(
        self,
        resource: str,
        permits: int,
        *,
        wait: float | None = 60,
        ttl: float = 10,
        note: str | None = None,
        max_hold: float | None = None,
        min_hold: float = 0,
        renew: bool = True,
    ) -> AsyncSemaphore:
        """Like `lock`, but admits up to `permits` holders at once, from 1 to 1024. Waiters are served in order.

        Each permit is a lease with its own token. Every client must give the same number, or `PermitsMismatch` is raised.
        """
        if isinstance(permits, bool) or not isinstance(permits, int) or permits < 1:
            raise Rejected(f"permits must be a positive whole number, not {permits!r}")
        terms = {"wait": wait, "ttl": ttl, "note": note, "max_hold": max_hold, "min_hold": min_hold}
        return AsyncSemaphore(self, resource, permits=permits, renew=renew, **terms)

    @explains_arguments
    def read_lock(
        self,
        resource: str,
        *,
        wait: float | None = 60,
        ttl: float = 10,
        note: str | None = None,
        max_hold: float | None = None,
        min_hold: float = 0,
        renew: bool = True,
    ) -> AsyncReadWriteLock:
        """Like `lock`, but shared by up to 16 readers. It excludes `write_lock`, and waits behind earlier writers."""
        terms = {"wait": wait, "ttl": ttl, "note": note, "max_hold": max_hold, "min_hold": min_hold}
        return AsyncReadWriteLock(self, resource, mode="read", renew=renew, **terms)

    @explains_arguments
    def write_lock(
        self,
        resource: str,
        *,
        wait: float | None = 60,
        ttl: float = 10,
        note: str | None = None,
        max_hold: float | None = None,
        min_hold: float = 0,
        renew: bool = True,
    ) -> AsyncReadWriteLock:
        """Like `lock`, but also waits until every `read_lock` has ended. A reader that calls it gets `AlreadyHeld`."""
        terms = {"wait": wait, "ttl": ttl, "note": note, "max_hold": max_hold, "min_hold": min_hold}
        return AsyncReadWriteLock(self, resource, mode="write", renew=renew, **terms)

    def election(self, name: str, *, ttl: float = 10) -> AsyncElection:
        """The leader election of this name. If a leader's process dies, the next one starts after `ttl` seconds."""
        return AsyncElection(self, name, ttl)

    @explains_arguments
    def lock_in_order(
        self,
        resources: Iterable[str],
        *,
        wait: float | None = 60,
        ttl: float = 10,
        note: str | None = None,
        max_hold: float | None = None,
        min_hold: float = 0,
    ) -> AsyncLocks:
        """Several locks for one `with` block, taken one after the other in the order of their names.

        Not all at once: while it waits for the second, it keeps others from the first. But no two clients that take their
        locks so wait for each other for ever. `wait` is for all of them together. If one is lost during the wait for
        another, the rest are released and `LeaseLost` is raised before the block starts. Within the block, the loss
        of one counts for all. `max_hold` counts from each lock's own grant. A single string counts as its characters,
        and causes a warning.

        More than 100 names are acquired one request at a time. On Redis, a break during that wait, or during a very
        short one, is noticed only at the next heartbeat.
        """
        return AsyncLocks(self, resources, wait=wait, ttl=ttl, note=note, max_hold=max_hold, min_hold=min_hold)

    @enterable
    @covers_caller
    @explains_arguments
    async def acquire(
        self,
        resource: str,
        *,
        wait: float | None = 60,
        ttl: float = 10,
        note: str | None = None,
        max_hold: float | None = None,
        min_hold: float = 0,
        renew: bool = True,
        expire_if_dropped: bool = False,
    ) -> AsyncLease:
        """A lock that is extended until you release it, or until a `with` block around the lease ends. Prefer `lock`.

        It stays held after its thread or task has ended, even if nothing refers to it. With `expire_if_dropped`,
        such a lease is left to expire instead.
        """
        lock = self.lock(resource, wait=wait, ttl=ttl, note=note, max_hold=max_hold, min_hold=min_hold, renew=renew)
        return await lock.acquire(expire_if_dropped=expire_if_dropped)

    @covers_caller
    @explains_arguments
    async def try_acquire(
        self,
        resource: str,
        *,
        ttl: float = 10,
        note: str | None = None,
        max_hold: float | None = None,
        min_hold: float = 0,
        renew: bool = True,
        expire_if_dropped: bool = False,
    ) -> AsyncLease | None:
        """Like `acquire`, but returns `None` at once if another client holds the lock."""
        lock = self.lock(resource, ttl=ttl, note=note, max_hold=max_hold, min_hold=min_hold, renew=renew)
        return await lock.try_acquire(expire_if_dropped=expire_if_dropped)

    async def locked(self, resource: str) -> bool:
        """Whether any client holds the lock. The answer can be outdated when it arrives."""
        until = now() + RETRY_FOR
        while now() < until:
            answer = await self.transport.call_again("GET", path("locks", resource))
            state: str = answer.json()["state"]
            if state != "unknown":
                return state != "free"
            await sleep(0.05)
        raise NoQuorum(f"too few nodes agree on whether {resource!r} is locked")

    def resume(self, ticket: str) -> AsyncHandover:
        """Continues a lease from `lease.detach()`, in a `with` block or through `acquire()`."""
        return AsyncHandover(self, ticket)

    async def update_file(
        self,
        path: str | os.PathLike[str],
        change: Callable[[Any], Any],
        *,
        format: Format = "text",
        wait: float | None = 60,
        ttl: float = 10,
        lease: Leases | None = None,
    ) -> Any:
        """Passes a file's content to `change`, replaces the file with the result, and returns that.

        The content is a `str`, the value of its JSON, or `bytes`, according to `format`. A missing file is `None`.
        `change` is called again if another writer came first, so it must have no other effect. With an asynchronous
        client it may be a coroutine function. A text is UTF-8, or UTF-16 with a byte order mark. It may lack a final
        line end, and mixed line ends are passed as they are. JSON with a repeated key is refused.

        `wait` and `ttl` are as in `lock`, whose name is `os.path.realpath(path)`. A thread or task that holds that lock
        does not wait for it, nor does one that passes its `lease`. Once `lease` has ended, `LeaseLost` is raised.
        Any other task waits, such as that of `asyncio.wait_for` before Python 3.12. In the block of any lock that is
        lost, it raises `LeaseLost` too, unless you pass `lease=()`.

        Raises `Rejected` if the file is not in that format, `OSError` if it cannot be updated, and `Conflict` after ten
        attempts. The file is then unchanged. After `Unknown` it has the new content, which a power cut may undo.
        """
        return await AsyncFileUpdate(path, change, format).run(self, lease, wait, ttl)

    @cached_property
    def memory(self) -> AsyncMemory[Any]:
        """Shared memory of JSON values."""
        return json_memory(self)

    @cached_property
    def _unenclosed_memory(self) -> AsyncMemory[Any]:
        """For LangGraph's saver, which has its own rules, and for the reads that its store makes unasked."""
        return json_memory(self, is_enclosed=False)

    def budget(self, name: str) -> AsyncBudget:
        """The budget of this name."""
        return AsyncBudget(self.transport, name)

    def tasks(self, name: str) -> AsyncTasks:
        """The task queue of this name."""
        return AsyncTasks(self.transport, name, self.memory)

    async def aclose(self) -> None:
        """Closes all connections. Release your locks before."""
        await self.transport.aclose()
        if self._server is not None:
            self._server.stop()
