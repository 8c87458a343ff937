"""The write of an unread key in a block. It replaces only a version that existed while the block's locks were held."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from .._http.endpoint import Identity
from .._leases.enclosing import Call, Guard, lock_is_lost
from .._leases.grant import Grant
from .._leases.internals import client_of, end_lease, is_from, is_given_up, tenure_of
from .._runtime.deadline import now
from ..errors import Conflict, LeaseLost, _is_transient
from .transport import RETRY_FOR, AsyncTransport

# The most leases that a server checks for one write. Any further ones are checked only by the clock.
MAX_GUARDS = 64

# Sends the write with these further headers, and returns its version.
Send = Callable[[dict[str, str]], Awaitable[int]]


async def send_guarded(transport: AsyncTransport, call: Call, key: str, guard: Guard, send: Send) -> int:
    """Returns the version that the write has created."""
    if guard.handed is None:
        return await _send_while_held(transport, call, key, guard.locks, send)
    try:
        version = await send({"redfence-guard-version": str(guard.handed.version)})
    except Conflict as conflict:
        # If the reader's locks are unknown, any lease of the process may have been one of them.
        if not guard.locks and call.has_lost_since(guard.handed.time):
            raise call.refusal(key, conflict) from None
        version = await _send_while_held(transport, call, key, guard.locks, send)
    call.note_guarded_write(key)
    return version


async def _send_while_held(transport: AsyncTransport, call: Call, key: str, locks: list[Grant], send: Send) -> int:
    """The server checks its own locks in the same request. For any others, the client states a version."""
    consequence = f"{key!r} was not written"
    local = _checked_by(transport.endpoint.identity, locks[:MAX_GUARDS])
    others = [lock for lock in locks if lock not in local]
    # A key that is still at this version has had it all along.
    version = 0
    until = now() + RETRY_FOR
    while True:
        headers = {}
        if local:
            headers["redfence-guard"] = ", ".join([lock.id for lock in local])
        if others:
            headers["redfence-guard-version"] = str(version)
        try:
            return await send(headers)
        except LeaseLost as loss:
            if _is_transient(loss) or "guard" not in loss.problem:
                raise
            _stop_unless_released(local.pop(loss.problem["guard"]), loss.reason, consequence)
        except Conflict as conflict:
            # The server's record of a claim's read has refused the write, and another version would not change that.
            if not others or conflict.version == version:
                raise call.refusal(key, conflict) from None
            # Each conflict is another writer's success, so frequent writers could go on winning.
            if now() > until:
                raise _overtaken(key, conflict) from None
            version = conflict.version
            await confirm_block(transport, [lock for lock in locks[:MAX_GUARDS] if lock in others], consequence)
            for lock in others:
                if reason := tenure_of(lock).ended():
                    _stop_unless_released(lock, reason, consequence)


async def confirm_block(transport: AsyncTransport, locks: list[Grant], consequence: str) -> None:
    """Raises `LeaseLost` if one of the first `MAX_GUARDS` locks of a block is lost."""
    for lock in locks[:MAX_GUARDS]:
        is_local = is_from(lock, transport.endpoint.identity)
        try:
            await confirm(transport if is_local else client_of(lock).asynchronous.transport, lock)
        except LeaseLost as loss:
            _stop_unless_released(lock, loss.reason, consequence)


async def confirm(transport: AsyncTransport, lease: Grant) -> None:
    """Raises `LeaseLost` after a break, which a holder otherwise notices only at its next heartbeat."""
    # This extends nothing.
    await transport.call_again("POST", f"{tenure_of(lease).path}/heartbeat", json={"ttl_ms": 1}, leases=lease)


def _checked_by(server: Identity, locks: list[Grant]) -> list[Grant]:
    """Those that one request can name. Behind a load balancer, only one process knows an ID `local-PROCESS-SECRET`."""
    own = [lock for lock in locks if is_from(lock, server)]
    bound = [lock for lock in own if lock.id.startswith("local-")]
    if not bound:
        return own
    process = bound[0].id.split("-")[1]
    # These come first, so that the load balancer can route by the first ID.
    routed = [lock for lock in bound if lock.id.split("-")[1] == process]
    return routed + [lock for lock in own if lock not in bound]


def _stop_unless_released(lock: Grant, reason: str, consequence: str) -> None:
    """A block can end while one of its tasks writes. That write then goes on, as a later one would."""
    if not is_given_up(lock):
        end_lease(lock, reason)
        raise lock_is_lost(lock, reason, consequence) from None


def _overtaken(key: str, conflict: Conflict) -> Conflict:
    detail = (
        f"{key!r} was not written, because for {RETRY_FOR:.0f} s other writers changed it each time that the locks of "
        "this block had been checked; use memory.update, or pass lease=() to skip the check"
    )
    return Conflict(detail, conflict.problem)
