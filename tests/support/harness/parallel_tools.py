"""The ways in which a tool of an agent reads a list and writes it back. A framework runs several of them at once."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any

import redfence

Change = Callable[[Any], list[str]]

KINDS = [
    "directly",
    "writing_in_a_task",
    "gathering_its_first_read",
    "gathering_a_later_read",
    "in_to_thread",
    "in_a_pool",
    "under_another_lock",
    "updating",
    "searching",
]


@dataclass
class Tool:
    """Each method of `KINDS` makes one attempt, which can raise `Fenced`."""

    rf: redfence.AsyncClient
    key: str
    name: str
    pool: Executor
    attempt: Callable[[], AbstractContextManager[Change]]
    """Surrounds the read and the write. It yields the function that computes the new list, which may block."""

    async def directly(self) -> None:
        with self.attempt() as change:
            await self._write(change, await self.rf.memory.get(self.key))

    async def writing_in_a_task(self) -> None:
        with self.attempt() as change:
            await asyncio.create_task(self._write(change, await self.rf.memory.get(self.key)))

    async def gathering_its_first_read(self) -> None:
        with self.attempt() as change:
            old, _ = await asyncio.gather(self.rf.memory.get(self.key), self.rf.memory.get("settings"))
            await self._write(change, old)

    async def gathering_a_later_read(self) -> None:
        await self.rf.memory.get("settings")
        await self.gathering_its_first_read()

    async def in_to_thread(self) -> None:
        with self.attempt() as change:
            await asyncio.to_thread(self._job, change)

    async def in_a_pool(self) -> None:
        with self.attempt() as change:
            await asyncio.get_running_loop().run_in_executor(self.pool, self._job, change)

    async def under_another_lock(self) -> None:
        async with self.rf.lock(f"{self.key}/{self.name}"):
            await self.directly()

    async def updating(self) -> None:
        with self.attempt() as change:
            await self.rf.memory.update(self.key, lambda old: asyncio.to_thread(change, old))

    async def searching(self) -> None:
        with self.attempt() as change:
            hits = [hit.value async for hit in self.rf.memory.search(prefix=self.key) if hit.key == self.key]
            # A search that finds nothing has read nothing.
            await self._write(change, hits[0] if hits else await self.rf.memory.get(self.key))

    async def _write(self, change: Change, old: Any) -> None:
        await self.rf.memory.write(self.key, await asyncio.to_thread(change, old))

    def _job(self, change: Change) -> None:
        memory = self.rf.blocking.memory
        memory.write(self.key, change(memory.get(self.key)))
