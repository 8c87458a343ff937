"""The guides' programs, with each call recorded. For a blocking client, client.py removes the keywords of asyncio."""

import asyncio
import json
import random
import subprocess
import time
import uuid
from collections import Counter
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from types import SimpleNamespace

import snippets

import redfence
from soak import tools
from soak.history import Mistake
from soak.plan import FAIL_ONCE, FILE, MAX_HOLD, PERMITS, RESERVE

# Records fields of the update that this thread or task is making.
current_update = ContextVar("current_update")


class Program:
    def __init__(self, client, recorder, is_async):
        self.rf = client
        self.recorder = recorder
        self.is_async = is_async
        self.sleep = asyncio.sleep if is_async else time.sleep

    @contextmanager
    def updating(self, name, keys, code, mark=None, **values):
        """Yields the update's function, which runs `code` and appends the mark."""
        mark = (mark or uuid.uuid4().hex)[:10]
        runs = Counter()

        async def change(old, key=None):
            runs[key] += 1
            note(runs=max(runs.values()))
            await code()
            return [*(old or []), mark]

        with self.recorder.call("update", name, keys=keys, mark=mark, **values) as note:
            current_update.set(note)
            yield change


class Agent(Program):
    """One loop. It stands in for `rf` in the guides' examples, which then pass `self.code` as their function."""

    async def run(self, loop, stop):
        self.loop = SimpleNamespace(**loop)
        self.key = self.loop.keys[0]
        self.memory = self
        while not stop.is_set():
            self.raises = random.random() < self.loop.raises
            try:
                with self.recorder.call("loop", loop["name"]), suppress(Mistake):
                    await getattr(self, self.loop.program)()
            except redfence.Rejected:
                raise
            except redfence.RedfenceError:
                pass
            resume = time.monotonic() + random.uniform(0.5, 1.5) * self.loop.pause
            while time.monotonic() < resume and not stop.is_set():
                await self.sleep(0.1)

    async def code(self):
        await self.sleep(self.loop.seconds)
        if self.raises:
            raise Mistake

    def _updating(self, keys, idempotency_key=None, lease=None, **_):
        values = {"seconds": self.loop.seconds, "lease": lease.resource if lease else ""}
        return self.updating(self.loop.program, keys, self.code, idempotency_key, **values)

    async def update(self, key, _code, **options):
        with self._updating([key], **options) as change:
            await self.rf.memory.update(key, change, **options)

    async def update_all(self, _keys, _code, **options):
        async def change_all(old):
            mark = await change([])
            return {key: (value or []) + mark for key, value in old.items()}

        with self._updating(self.loop.keys, **options) as change:
            await self.rf.memory.update_all(self.loop.keys, change_all, **options)

    def lock(self, name, wait=None):
        """Ignores the example's short wait, with which a loop would lose its place again and again."""
        return self.holding(name, self.rf.lock(name, ttl=self.loop.ttl))

    @asynccontextmanager
    async def holding(self, name, scope):
        with self.recorder.call("hold", name, ttl=self.loop.ttl, seconds=self.loop.seconds) as note:
            async with scope as lease:
                granted = time.monotonic()
                deadline = granted + lease.remaining
                note(granted=granted, deadline=deadline)
                try:
                    yield lease
                finally:
                    left = time.monotonic()
                    note(left=left, deadline=max(deadline, left + lease.remaining))

    async def example(self, snippet):
        await snippet.run(self, self.key, self.code, is_async=self.is_async, time=time, uuid=uuid)

    async def plain(self):
        await self.example(snippets.UPDATE)

    async def locked(self):
        await self.example(snippets.LOCKED_UPDATE)

    async def block(self):
        await self.example(snippets.LEASE_UPDATE)

    async def repeated_block(self):
        await self.example(snippets.REPEATED_BLOCK)

    async def plain_block(self, name="ledger", key="ledger"):
        async with self.lock(name):
            with self._updating([key]) as change:
                await self.rf.memory.write(key, await change(await self.rf.memory.get(key)))

    async def plain_block_of_another_name(self):
        await self.plain_block("guard", "journal")

    async def parallel_tools(self):
        async with self.lock("turn"):
            if self.is_async:
                await tools.turn(self.rf, self.recorder)
            else:
                asyncio.run(tools.turn(self.rf.asynchronous, self.recorder))

    async def several(self):
        await self.update_all(self.loop.keys, self.code)

    async def transfer(self):
        """The guide's function is blocking."""
        if self.is_async:
            return await self.update_all(self.loop.keys, self.code, idempotency_key=uuid.uuid4().hex)
        # This imports pytest, which takes too long for every start of a client.
        from harness import guides

        guides.function("docs/guides/memory.md", "transfer", rf=self, redfence=redfence)("source", "target", 1)

    async def leader(self):
        campaign = self.rf.election("scheduler", ttl=self.loop.ttl).campaign()
        async with self.holding("scheduler", campaign) as term:
            await self.update(self.key, self.code, lease=term)

    async def file(self):
        with self._updating([FILE]) as change:
            await self.rf.update_file(FILE, change, format="json")

    async def permit(self):
        async with self.holding("permits", self.rf.semaphore("permits", PERMITS, ttl=self.loop.ttl)):
            await self.code()

    async def job(self):
        name = f"jobs/{uuid.uuid4().hex[:10]}"
        async with self.holding(name, self.rf.lock(name, ttl=self.loop.ttl, wait=5)):
            await self.code()


class Worker(Program):
    async def run(self, options, stop):
        # Nothing can interrupt or replace the function of a blocking worker without concurrency.
        self.hang_seconds = 3600 if self.is_async or options["concurrency"] else MAX_HOLD + 2
        limits = {"budget": self.rf.budget("budget"), "reserve": RESERVE, "lease": 10, "max_hold": MAX_HOLD}
        await self.rf.tasks("tasks").work(self.function, forever=True, stop=stop, **limits, **options)

    async def function(self, claim):
        task = SimpleNamespace(**json.loads(claim.payload))
        kind = "quick" if task.kind in FAIL_ONCE and claim.attempt > 1 else task.kind
        claim.complete = partial(self.complete, claim.complete, task)
        with self.recorder.call("run", task.name, attempt=claim.attempt) as note:
            claim.spend(0)
            if kind == "unpriced":
                note(is_unpriced=True)
                claim.spend(random.choice([task.cost + 0.5, None]))
            claim.spend(task.cost)
            note(cost=task.cost)
            if kind in ("raising", "failing"):
                raise Mistake
            if kind == "slow":
                await self.sleep(task.seconds)
            if kind == "command":
                await self.command("sleep", str(task.seconds))
            if kind == "hanging":
                with self.updating("hanging", [task.key], self.hang) as change:
                    await self.rf.memory.update(task.key, change, lock=True, lease=claim)
            if kind == "revising":
                await self.rf.memory.get(task.name)
                await self.rf.memory.write(task.name, "a first version")
            if kind == "counting":
                await self.count()
            return {task.name: "the result"}

    async def count(self):
        """No lock excludes the other workers, so this repeats a write that was refused."""
        while True:
            with suppress(redfence.Fenced), self.updating("counting", ["tally"], partial(self.sleep, 0.05)) as change:
                await self.rf.memory.write("tally", await change(await self.rf.memory.get("tally")))
                return

    async def complete(self, complete, task, results, **_):
        """The worker calls this with the function's results. It adds updates, as if the function had returned them."""
        with self.updating(task.name, task.keys, partial(self.sleep, 0)) as change:
            await complete(results, updates={key: partial(change, key=key) for key in task.keys})

    async def hang(self):
        current_update.get()(hangs=True)
        await self.sleep(self.hang_seconds)

    async def command(self, *command):
        if not self.is_async:
            return subprocess.run(command, check=True)
        process = await asyncio.create_subprocess_exec(*command)
        if await process.wait():
            raise subprocess.CalledProcessError(process.returncode, command)
