"""The same for tasks of an event loop, which can be cancelled."""

from __future__ import annotations

import asyncio

import pytest
from support import LIMIT, eventually, lose, waiters

import redfence

pytestmark = pytest.mark.anyio


async def test_the_work_is_cancelled_when_the_lock_is_lost(arf: redfence.AsyncClient, key: str) -> None:
    reached = False
    with pytest.raises(redfence.LeaseLost):
        async with arf.lock(key, ttl=300) as lease:
            await asyncio.to_thread(lose, lease)
            await asyncio.sleep(LIMIT)
            reached = True
    assert not reached
    # The task goes on as if nothing had been cancelled.
    await asyncio.sleep(0.01)


async def test_a_cancellation_from_outside_releases_the_lock(arf: redfence.AsyncClient, key: str) -> None:
    held = asyncio.Event()

    async def work() -> None:
        async with arf.lock(key, ttl=300):
            held.set()
            await asyncio.Future()

    task = asyncio.create_task(work())
    await held.wait()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    async with arf.lock(key) as lease:
        lease.check()


async def test_a_waiter_that_is_cancelled_gets_no_lock(arf: redfence.AsyncClient, key: str) -> None:
    async with arf.lock(key, ttl=300):
        waiter = asyncio.create_task(arf.acquire(key, wait=None, ttl=300))
        await asyncio.to_thread(eventually, lambda: waiters(arf, key))
        waiter.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiter
    async with arf.lock(key):
        pass


async def test_updates_wait_for_coroutines(arf: redfence.AsyncClient, key: str) -> None:
    async def add(count: int | None) -> int:
        await asyncio.sleep(0.001)
        return (count or 0) + 1

    await asyncio.gather(*(arf.memory.update(key, add, lock=number % 2 == 0) for number in range(20)))
    assert await arf.memory.get(key) == 20
    assert await arf.memory.get_or_fill(key, lambda: 0) == 20
    assert [item.value async for item in arf.memory.search(prefix=key)] == [20]
    await arf.budget(key + "/b").open(10)
    async with await arf.budget(key + "/b").reserve(4):
        pass
    assert (await arf.budget(key + "/b").account()).spent == 4
