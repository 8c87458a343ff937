"""Locks with fencing tokens, and shared memory that checks them.

    import redfence

    rf = redfence.shared()                            # or redfence.Client("http://127.0.0.1:7420")
    with rf.lock("threads/42", wait=30) as lease:
        ...                                           # lease.check() between long steps
    rf.memory.update("visits", lambda n: (n or 0) + 1)

`AsyncClient` has the same methods for `await`.
"""

from __future__ import annotations

from ._async.leases import AsyncLease
from ._claim import ClaimLost
from ._clients import AsyncClient, Client
from ._leader import Leader
from ._paths import path_name
from ._start import local, local_async, shared, shared_async
from ._sync.leases import Lease
from .errors import (
    AboveReservation,
    AlreadyHeld,
    Busy,
    Conflict,
    Exceeded,
    Fenced,
    LeaseLost,
    NoQuorum,
    NotJSON,
    PermitsMismatch,
    RedfenceError,
    Rejected,
    Settled,
    SharingWarning,
    StaleClaim,
    Unavailable,
    Unknown,
    Unsupported,
)
from .server import Server

__all__ = [
    "AboveReservation",
    "AlreadyHeld",
    "AsyncClient",
    "AsyncLease",
    "Busy",
    "ClaimLost",
    "Client",
    "Conflict",
    "Exceeded",
    "Fenced",
    "Leader",
    "Lease",
    "LeaseLost",
    "NoQuorum",
    "NotJSON",
    "PermitsMismatch",
    "RedfenceError",
    "Rejected",
    "Server",
    "Settled",
    "SharingWarning",
    "StaleClaim",
    "Unavailable",
    "Unknown",
    "Unsupported",
    "local",
    "local_async",
    "path_name",
    "shared",
    "shared_async",
]
