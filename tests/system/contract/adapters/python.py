"""The Python package's blocking and asynchronous clients."""

import asyncio
import threading
import time
from concurrent.futures import Future
from contextlib import contextmanager, nullcontext
from functools import cache

import redfence

from .holder import Grant, Holder

# In this order, because a loss during an outage is also `Unavailable`.
FAILURES = {
    redfence.LeaseLost: "lost",
    redfence.Busy: "busy",
    redfence.Unsupported: "unsupported",
    redfence.Unavailable: "unavailable",
    asyncio.CancelledError: "cancelled",
}


async def outcome(call, success=lambda result: result):
    try:
        return success(await call)
    except tuple(FAILURES) as error:
        return next(word for kind, word in FAILURES.items() if isinstance(error, kind))


async def in_thread(function, *args, **keywords):
    """Uses a daemon thread, so that a call that hangs fails only its cell."""
    result = Future()
    result.set_running_or_notify_cancel()

    def run():
        try:
            result.set_result(function(*args, **keywords))
        except KeyboardInterrupt:
            result.set_result("cancelled")
        except Exception as error:
            result.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return await asyncio.wrap_future(result)


@cache
def connect(deployment, cell):
    """The holders of one cell share a client."""
    api = deployment.api
    return deployment.stack.enter_context(redfence.Client(api.url, name=cell, verify=api.tls or True))


class PythonHolder(Holder):
    @property
    def election(self):
        return self.client.election(self.wanted.name, ttl=self.wanted.ttl)

    def scope(self):
        client, wanted, name = self.client, self.wanted, self.wanted.name
        wait = None if wanted.wait else 0
        terms = {"ttl": wanted.ttl, "wait": wait} | ({"min_hold": wanted.min_hold} if wanted.min_hold else {})
        return {
            "lock": lambda: client.lock(name, **terms),
            "permit": lambda: client.semaphore(name, 1, **terms),
            "set": lambda: client.lock_in_order([name, wanted.companion], **terms),
            "reader": lambda: client.read_lock(name, **terms),
            "writer": lambda: client.write_lock(name, **terms),
            "term": lambda: self.election.campaign(name, wait=wait),
            "claim": lambda: client.tasks(name).claim("python", wanted.ttl, wait=wait) or nullcontext(),
        }[wanted.kind]()

    @contextmanager
    def working(self, held):
        self.lease = held[self.wanted.name] if self.wanted.kind == "set" else held
        self.grant = Grant(self.lease.token, self.lease.resource)
        try:
            yield
        finally:
            self.grant = None

    async def hold(self):
        if self.wanted.again:
            return await outcome(self.call(self.election.lead, self.work, self.wanted.name))
        result = await outcome(self.call(self.block))
        # A loss must leave no cancellation pending for the rest of the task.
        await asyncio.sleep(0.01)
        return result

    async def read(self, key):
        reading = self.call(self.client.memory.raw.read, key, lease=self.lease)
        return await outcome(reading, lambda entry: (entry.value or b"missing").decode())

    async def write(self, key, value):
        writing = self.call(self.client.memory.raw.write, key, value.encode(), lease=self.lease)
        return await outcome(writing, lambda _: "written")

    async def renew(self):
        arguments = [self.wanted.ttl] if self.wanted.kind == "claim" else []
        return await outcome(self.call(self.lease.extend, *arguments), lambda _: "renewed")

    async def release(self):
        return await self.call(self.lease.release)


class AsyncHolder(PythonHolder):
    @property
    def client(self):
        return connect(self.deployment, self.wanted.name).asynchronous

    async def call(self, function, *args, **keywords):
        return await function(*args, **keywords)

    async def block(self):
        async with self.scope() as held:
            return "busy" if held is None else await self.work(held)

    async def work(self, held):
        """Never looks at the lease, because a loss must cancel it."""
        with self.working(held):
            while not await self.finishes_within(1):
                if self.wanted.again:
                    await self.client.memory.write(self.wanted.name, 1, lease=held)
            if self.wanted.kind == "claim":
                await held.give_back()
        return "finished"

    async def cancel(self):
        self.outcome.cancel()

    async def watch(self):
        return await anext(leader.value async for leader in self.election.watch() if leader)


class BlockingHolder(PythonHolder):
    interrupted = False

    @property
    def client(self):
        return connect(self.deployment, self.wanted.name)

    async def call(self, function, *args, **keywords):
        return await in_thread(function, *args, **keywords)

    def block(self):
        with self.scope() as held:
            return "busy" if held is None else self.work(held)

    def work(self, held):
        """Returns normally after a loss, because the end of the block must report it."""
        with self.working(held):
            while self.lease.held and not self.finishing.is_set():
                if self.interrupted:
                    raise KeyboardInterrupt
                if self.wanted.again:
                    self.client.memory.write(self.wanted.name, 1, lease=held)
                time.sleep(0.2)
            if self.wanted.kind == "claim" and held.held:
                held.give_back()
        return "finished"

    async def cancel(self):
        self.interrupted = True

    async def watch(self):
        return await self.call(next, (leader.value for leader in self.election.watch() if leader))
