"""What the rest of the package may do with a lease beyond its public interface.

These are functions, because a method would appear on `Lease` and `Claim`.
"""

from __future__ import annotations

from typing import Any

from .._http.endpoint import Endpoint, Identity
from .grant import Grant
from .tenure import Tenure


def tenure_of(lease: Grant) -> Tenure:
    """The state that the lease shares with the heartbeat thread."""
    return lease._tenure


def client_of(lock: Grant) -> Any:
    """The client that has acquired a lock."""
    return lock._client


def endpoint_of(lease: Grant) -> Endpoint:
    """Where the lease is renewed and released."""
    return lease._heartbeats._endpoint


def header_of(lease: Grant) -> dict[str, str]:
    """The header of a request under the lease."""
    return lease._header()


def is_from(lease: Grant, server: Identity) -> bool:
    """Whether a client with this URL and bearer token can send the lease."""
    return lease._is_from(server)


def is_given_up(lease: Grant) -> bool:
    """Whether its holder has ended the lease."""
    return lease._is_given_up()


def has_outdated_read(lease: Grant) -> bool:
    """Whether a write under the lease was refused because its key had changed since the read."""
    return lease._reads.was_outdated


def end_lease(lease: Grant, reason: str) -> None:
    """Ends the lease in this process, and sends nothing."""
    lease._end(reason)


def keep_until(lease: Grant, end: float, renewal_ms: int) -> None:
    """Starts the minimum hold of a lock."""
    lease._tenure.keep(end, renewal_ms)
    lease._heartbeats.watch(lease._tenure)


def let_retries_outlast(lease: Grant) -> None:
    """Lets a request under the lease go on after its loss, to learn its outcome."""
    lease._ends_retries = False


def mark_as_workers(claim: Grant) -> None:
    """Records that `work` has made this claim."""
    claim._is_in_worker = True
