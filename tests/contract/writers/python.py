"""The Python package's blocking and asynchronous clients."""

import asyncio
from contextlib import nullcontext

from adapters.python import connect, in_thread

import redfence

from .writer import TTL, Writer


class PythonWriter(Writer):
    async def prepare(self):
        if self.way.task:
            self.claim = await self.call(self.client.tasks(self.name).claim, "python", TTL)

    async def attempt(self):
        if self.way.name in ("update", "locked-update"):
            await self.call(self.client.memory.update, self.key, self.change, lock=bool(self.lock))
        elif self.way.name == "results-version":
            await self.call(self.claim.complete, updates={self.key: self.change})
        else:
            try:
                await self.call(self.read_and_write)
            except redfence.Fenced as refusal:
                assert self.lock and refusal.reason == "changed", refusal
                return False
            except redfence.Conflict as refusal:
                assert not self.lock, refusal
                return False
        return True

    def scope(self):
        return self.client.lock(self.lock, ttl=TTL) if self.lock else nullcontext()

    def write(self, item, value, lease):
        if self.way.task:
            return self.claim.complete({self.key: value}, lease=lease)
        if self.lock:
            return self.client.memory.write(self.key, value, lease=lease)
        return self.client.memory.write(self.key, value, expected=item.version)


class AsyncWriter(PythonWriter):
    @property
    def client(self):
        return connect(self.deployment, self.role).asynchronous

    async def call(self, function, *args, **keywords):
        return await function(*args, **keywords)

    async def change(self, count):
        return await self.compute(count)

    async def read_and_write(self):
        async with self.scope() as lease:
            item = await self.client.memory.read(self.key, lease=lease)
            await self.write(item, await self.change(item.value), lease)


class BlockingWriter(PythonWriter):
    @property
    def client(self):
        return connect(self.deployment, self.role)

    async def call(self, function, *args, **keywords):
        self.loop = asyncio.get_running_loop()
        return await in_thread(function, *args, **keywords)

    def change(self, count):
        return asyncio.run_coroutine_threadsafe(self.compute(count), self.loop).result()

    def read_and_write(self):
        with self.scope() as lease:
            item = self.client.memory.read(self.key, lease=lease)
            self.write(item, self.change(item.value), lease)
