"""Locks with fencing tokens, and shared memory that checks them.

    import redfence

    rf = redfence.shared()                            # or redfence.Client("http://127.0.0.1:7420")
    with rf.lock("threads/42", wait=30) as lease:
        ...                                           # lease.check() between long steps
    rf.memory.update("visits", lambda n: (n or 0) + 1)

`AsyncClient` has the same methods for `await`.
"""

from __future__ import annotations

from ._tasks.account import Account
from ._async.budgets import AsyncBudget, AsyncReservation
from ._async.claims import AsyncClaim
from ._async.election import AsyncCampaign, AsyncElection
from ._async.leases import AsyncHandover, AsyncLease, AsyncLock, AsyncLocks, AsyncReadWriteLock, AsyncSemaphore
from ._async.memory import AsyncItem, AsyncMemory
from ._async.tasks import AsyncTasks
from ._tasks.claim import ClaimLost
from ._clients.forms import AsyncClient, Client
from ._leases.leader import Leader
from ._memory.history import HistoryRecord
from ._files.paths import path_name
from ._clients.start import local, local_async, shared, shared_async
from ._sync.budgets import Budget, Reservation
from ._sync.claims import Claim
from ._sync.election import Campaign, Election
from ._sync.leases import Handover, Lease, Lock, Locks, ReadWriteLock, Semaphore
from ._sync.memory import Item, Memory
from ._sync.tasks import Tasks
from ._tasks.status import DeadTask, OpenTask, TaskStatus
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
    WrongType,
)
from .server import Server

__all__ = [
    "AboveReservation",
    "Account",
    "AlreadyHeld",
    "AsyncBudget",
    "AsyncCampaign",
    "AsyncClaim",
    "AsyncClient",
    "AsyncElection",
    "AsyncHandover",
    "AsyncItem",
    "AsyncLease",
    "AsyncLock",
    "AsyncLocks",
    "AsyncMemory",
    "AsyncReadWriteLock",
    "AsyncReservation",
    "AsyncSemaphore",
    "AsyncTasks",
    "Budget",
    "Busy",
    "Campaign",
    "Claim",
    "ClaimLost",
    "Client",
    "Conflict",
    "DeadTask",
    "Election",
    "Exceeded",
    "Fenced",
    "Handover",
    "HistoryRecord",
    "Item",
    "Leader",
    "Lease",
    "LeaseLost",
    "Lock",
    "Locks",
    "Memory",
    "NoQuorum",
    "NotJSON",
    "OpenTask",
    "PermitsMismatch",
    "ReadWriteLock",
    "RedfenceError",
    "Rejected",
    "Reservation",
    "Semaphore",
    "Server",
    "Settled",
    "SharingWarning",
    "StaleClaim",
    "TaskStatus",
    "Tasks",
    "Unavailable",
    "Unknown",
    "Unsupported",
    "WrongType",
    "local",
    "local_async",
    "path_name",
    "shared",
    "shared_async",
]
