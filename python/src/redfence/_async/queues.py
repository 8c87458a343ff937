"""Bounds the connections of one event loop, so that a large `gather` cannot use up the file descriptors."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from weakref import WeakValueDictionary

MAX_REQUESTS_PER_LANE = 32
MAX_WAITERS = 64
MAX_WAITERS_PER_LOCK = 16

_semaphores: WeakValueDictionary[object, asyncio.Semaphore] = WeakValueDictionary()


def lane_of(method: str, path: str, headers: Mapping[str, str] | None) -> str | None:
    """A holder must not queue behind requests that wait for it. Acquires have their own queues, extensions none."""
    if path.startswith(("/v1/leases", "/v1/leaders")):
        return "release" if method == "DELETE" else None
    if headers and "redfence-turn" in headers:
        # The reads have their own queues too.
        return None if method == "GET" else "turn"
    return "fenced" if headers and "redfence-lease" in headers else "plain"


def slot(endpoint: object, lane: str) -> AbstractAsyncContextManager[None]:
    """Admits one request."""
    return _semaphore(MAX_REQUESTS_PER_LANE, endpoint, lane)


def acquire_slot(endpoint: object, resource: str) -> tuple[AbstractAsyncContextManager[None], bool]:
    """Admits one request for a lock, and tells whether it may wait at the server.

    Surplus requests poll instead of queuing behind the waiters, which may be waiting for the caller. A poll loses to
    any waiter, so a quarter of the places is kept for the first waiter of each lock.
    """
    waiters, share = _semaphore(MAX_WAITERS, endpoint, "waiting"), _semaphore(1, endpoint, "first", resource)
    if share.locked():
        share = _semaphore(MAX_WAITERS - MAX_WAITERS // 4, endpoint, "further")
    return (slot(endpoint, "polling"), False) if waiters.locked() or share.locked() else (_both(share, waiters), True)


@asynccontextmanager
async def _both(first: asyncio.Semaphore, second: asyncio.Semaphore) -> AsyncIterator[None]:
    async with first, second:
        yield


@asynccontextmanager
async def turn(endpoint: object, resource: str, timeout: float | None) -> AsyncIterator[None]:
    """Queues the surplus waiters of one lock. After `timeout`, a waiter goes ahead for its last attempt."""
    places = _semaphore(MAX_WAITERS_PER_LOCK, endpoint, "lock", resource)
    if not places.locked():
        async with places:
            yield
        return
    # Before Python 3.12, `wait_for` can swallow a cancellation.
    place = asyncio.create_task(places.acquire())
    try:
        await asyncio.wait([place], timeout=timeout)
        yield
    finally:
        if not place.cancel() and not place.cancelled():
            places.release()


def _semaphore(size: int, *name: object) -> asyncio.Semaphore:
    return _semaphores.setdefault((asyncio.get_running_loop(), *name), asyncio.Semaphore(size))
