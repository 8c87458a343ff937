"""Shared memory and budgets for tasks of an event loop."""

from __future__ import annotations

import asyncio

import pytest

import redfence

pytestmark = pytest.mark.anyio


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
