"""The attempts of `update_file`. They follow `redfence_proto::file`, but do not run it."""

from __future__ import annotations

import logging
import os
import random
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, get_args

from .._files.attempt import FileAttempt
from .._files.content import Format, decode, encode
from .._files.read_lease import OpenForWriting
from .._leases.enclosing import Call
from .._leases.enclosing_run import EnclosingRun, enclosing_run
from .._leases.fencing import Leases, call_under, each
from .._leases.grant import Grant
from .._leases.internals import tenure_of
from .._leases.nesting import Nesting
from .._tasks.claim import update_limit
from ..errors import AlreadyHeld, Conflict, Rejected, Unsupported
from .client_like import AsyncClientLike
from .guards import confirm, confirm_block
from .leases import AsyncInternalLock
from .settled import settled
from .waiting import run_blocking, sleep

log = logging.getLogger("redfence")

# As in Rust's `files/request.rs`.
MAX_ATTEMPTS = 10
BASE_PAUSE = 0.01

# The attempts whose functions enclose the caller. A task can inherit one, and outlive it.
_computing: ContextVar[tuple[FileAttempt, ...]] = ContextVar("redfence files", default=())


class AsyncFileUpdate:
    """One call."""

    def __init__(self, path: str | os.PathLike[str], change: Callable[[Any], Any], format: Format) -> None:
        if os.name != "posix":
            raise Unsupported("update_file needs Linux or macOS; on Windows, use WSL")
        if format not in get_args(Format):
            raise Rejected(f'format must be "text", "json" or "bytes", not {format!r}')
        # `realpath` alone would accept missing/../name.
        os.stat(os.path.dirname(path) or os.curdir)
        self._path = os.path.realpath(path)
        self._change = change
        self._format: Format = format
        self._was_open = False

    async def run(self, client: AsyncClientLike, lease: Leases | None, wait: float | None, ttl: float) -> Any:
        """Repeats the attempt until it is applied, and returns the function's last result."""
        if any(attempt.path == self._path and not attempt.is_discarded for attempt in _computing.get()):
            raise AlreadyHeld(f"the function that updates {self._path} cannot update that file itself")
        lock_name = os.fsencode(self._path).decode(errors="replace")
        held = Nesting(client.transport.heartbeats.get(), lock_name).own_lease()
        callers = [grant for grant in (*each(lease), held, enclosing_run(lock_name)) if grant is not None]
        is_locked = any(grant.resource == lock_name for grant in callers)
        # The locks of its blocks can stop the update, but do not exclude the other tasks of those blocks.
        call = call_under(client.transport.endpoint.identity, lease)
        lock = AsyncInternalLock(client, lock_name, wait=wait, ttl=ttl)
        limit = update_limit(lease)
        for attempts in range(MAX_ATTEMPTS):
            self._check(callers, call)
            if attempts:
                log.info("repeating the update of %s", self._path)
                await sleep(random.uniform(0, BASE_PAUSE * 2**attempts))
            own = None if is_locked else await lock.acquire(expire_if_dropped=True)
            try:
                if own:
                    limit.apply_to(own)
                new = await self._attempt(client, callers, call, own)
                # Every further attempt would pay for the function, and lose its lock in the same way.
                if new is None and own and not own.held and limit.is_overdue():
                    raise limit.loss(own)
            finally:
                if own and own.held:
                    await own.release()
            if new is not None:
                return new
        self._check(callers, call)
        why = f"each of {MAX_ATTEMPTS} attempts met another writer or lost the lock"
        if self._was_open:
            why = (
                "a process keeps it open for writing, and would lose what it writes later; close it there. NFS and SMB "
                "can report that for every file, so keep it on a local file system"
            )
        raise Conflict(f"no result was written to {self._path}: {why}")

    async def _attempt(
        self, client: AsyncClientLike, callers: list[Grant | EnclosingRun], call: Call, own: Grant | None
    ) -> Any:
        """Returns `None` if it must be repeated."""
        attempt = FileAttempt(self._path)
        enclosing = _computing.get()
        leases = [*callers, own] if own else callers

        def read() -> tuple[bytes | None, Any]:
            old = attempt.read()
            return old, decode(self._path, old, self._format)

        def prepare() -> bool:
            return attempt.prepare(encode(self._path, new, old, self._format))

        def is_held() -> bool:
            return all(lease.held for lease in leases) and not any(tenure_of(lock).ended() for lock in call.locks())

        def commit() -> bool:
            return attempt.commit(is_held)

        self._was_open = False
        try:
            old, value = await run_blocking(read)
            _computing.set((*enclosing, attempt))
            new = await settled(self._change(value))
            if not await run_blocking(prepare):
                return None
            # The caller may have read the file under these. A holder that follows the check deletes the temporary file.
            for grant in callers:
                if isinstance(grant, Grant):
                    await confirm(client.transport, grant)
            others = [lock for lock in call.locks() if lock not in callers]
            await confirm_block(client.transport, others, f"{self._path} was not changed")
            return new if await run_blocking(commit) else None
        except OpenForWriting:
            self._was_open = True
            return None
        finally:
            _computing.set(enclosing)
            attempt.discard()

    def _check(self, callers: list[Grant | EnclosingRun], call: Call) -> None:
        for lease in callers:
            lease.check()
        call.check(f"{self._path} was not changed")
