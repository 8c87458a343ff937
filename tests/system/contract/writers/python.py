"""The Python package's blocking and asynchronous clients."""

import asyncio
from contextlib import asynccontextmanager, contextmanager, nullcontext

import snippets
from adapters.python import connect, in_thread

import redfence

from .writer import TTL, Writer

# The ways that the guides teach. The others are those of existing programs.
SNIPPETS = {
    "update": snippets.UPDATE,
    "locked-update": snippets.LOCKED_UPDATE,
    "lease-update": snippets.LEASE_UPDATE,
    "lease-and-version": snippets.LEASE_AND_VERSION,
}


class PythonWriter(Writer):
    async def prepare(self):
        if self.way.task:
            self.claim = await self.call(self.client.tasks(self.name).claim, "python", TTL)

    async def attempt(self):
        if self.way.name in SNIPPETS:
            run = SNIPPETS[self.way.name].run
            await self.call(run, self.client, self.key, self.change, is_async=self.is_async, lock=self.hold)
        elif self.way.name == "results-version":
            await self.call(self.claim.complete, updates={self.key: self.change})
        else:
            try:
                await self.call(self.read_and_write)
            except redfence.Fenced as refusal:
                assert self.way.name != "version" and refusal.reason == "changed", refusal
                return False
            except redfence.Conflict as refusal:
                assert self.way.name == "version", refusal
                return False
        return True

    def scope(self):
        if not self.lock:
            return nullcontext(self.claim if self.way.task else None)
        return {
            "lock": lambda: self.client.lock(self.lock, ttl=TTL),
            "permit": lambda: self.client.semaphore(self.lock, 2, ttl=TTL),
            "set": lambda: self.client.lock_in_order([self.lock, f"{self.lock}-companion"], ttl=TTL),
            "reader": lambda: self.client.read_lock(self.lock, ttl=TTL),
            "writer": lambda: self.client.write_lock(self.lock, ttl=TTL),
            "term": lambda: self.client.election(self.lock, ttl=TTL).campaign(),
        }[self.way.kind]()

    def lease_of(self, held):
        return held[self.lock] if self.way.kind == "set" else held

    def write(self, item, value, lease):
        if self.way.name.startswith("results-"):
            return self.claim.complete({self.key: value}, lease=lease if self.lock else None)
        if lease:
            return self.client.memory.write(self.key, value, lease=lease)
        return self.client.memory.write(self.key, value, expected=item.version)


class AsyncWriter(PythonWriter):
    is_async = True

    @property
    def client(self):
        return connect(self.deployment, self.role).asynchronous

    async def call(self, function, *args, **keywords):
        return await function(*args, **keywords)

    async def change(self, count):
        return await self.compute(count)

    @asynccontextmanager
    async def hold(self, _name=None):
        async with self.scope() as held:
            yield self.lease_of(held)

    async def read_and_write(self):
        async with self.hold() as lease:
            item = await self.client.memory.read(self.key, lease=lease)
            await self.write(item, await self.change(item.value), lease)


class BlockingWriter(PythonWriter):
    is_async = False

    @property
    def client(self):
        return connect(self.deployment, self.role)

    async def call(self, function, *args, **keywords):
        self.loop = asyncio.get_running_loop()
        return await in_thread(function, *args, **keywords)

    def change(self, count):
        return asyncio.run_coroutine_threadsafe(self.compute(count), self.loop).result()

    @contextmanager
    def hold(self, _name=None):
        with self.scope() as held:
            yield self.lease_of(held)

    def read_and_write(self):
        with self.hold() as lease:
            item = self.client.memory.read(self.key, lease=lease)
            self.write(item, self.change(item.value), lease)
