"""Runs a plan, and returns its history."""

import asyncio
import json
import random
import time
import uuid
from contextlib import suppress

from deployment import TOKEN, deploy

import redfence
from soak import judge
from soak.faults import Faults
from soak.history import History, Recorder
from soak.plan import FILE, KEYS, SHARED_KEYS

# After the faults, this long passes until dead holders' locks, claims and priorities have expired.
SETTLING = 12

# A task is left out if this many await their first run, so that the workers catch up soon.
MAX_BACKLOG = 15
TASKS_LIMIT = 600


async def run(plan, binary, checkout):
    settings = {"binary": binary, "node_timeout": plan.node_timeout, "behind_haproxy": 2}
    async with deploy("redis", "haproxy", plan.store, **settings) as deployment:
        witness = await deployment.stack.enter_async_context(redfence.AsyncClient(deployment.witness.url, token=TOKEN))
        soak = Soak(plan, deployment, witness, checkout)
        await soak.work()
        await soak.stop()
        await soak.inspect()
        return soak.history


class Soak:
    def __init__(self, plan, deployment, witness, checkout):
        self.plan = plan
        self.rig = deployment.rig
        self.witness = witness
        self.rust = deployment.rust
        self.recorder = Recorder(self.rig.folder / "history", "")
        self.faults = Faults(deployment, plan, checkout, self.recorder)
        workers = [client["options"] for client in plan.clients.values() if "options" in client]
        self.history = History(concurrency=sum(options["concurrency"] or 1 for options in workers))

    async def work(self):
        history = self.history
        await self.witness.budget("budget").open(10**12)
        await self.faults.start()
        adding = asyncio.gather(self._add_tasks(), self._update_in_rust())
        await asyncio.gather(*map(self.faults.inject, self.plan.faults))
        if self.plan.faults:
            await self.faults.lose_minority()
        history.healed = time.monotonic()
        history.calm = history.healed + (SETTLING if self.plan.faults else 0)
        await asyncio.sleep(history.calm - history.healed + self.plan.calm_seconds)
        await adding
        # The clients keep working until the calls and tasks that have begun by now have ended.
        begun = time.monotonic()
        await self._wait(lambda: not any(judge.unserved(history)), judge.DEADLINE)
        await self._wait(lambda: not any(judge.undecided(history, begun)), judge.DEADLINE + 5)
        await self._wait(lambda: not judge.open_tasks(history) or any(judge.progress(history)), TASKS_LIMIT)

    async def stop(self):
        self.rig.write("stop", "")
        processes = self.faults.processes
        await self._wait(lambda: all(each.poll() is not None for each in processes.values()), judge.DEADLINE, False)
        for client, process in processes.items():
            if process.poll() != 0:
                with self.recorder.call("crash", f"exit code {process.poll()}", client=self.faults.names[client]):
                    process.kill()
        self.history.read(self.rig.folder / "history")

    async def inspect(self):
        history = self.history
        history.values = {key: await self.witness.memory.get(key) or [] for key in KEYS}
        if (self.rig.folder / FILE).exists():
            history.values[FILE] = json.loads(self.rig.read(FILE))
        account = await self.witness.budget("budget").account()
        history.charged = account.spent + account.reserved
        deadline = time.monotonic() + judge.IDLE
        for hold in judge.released_jobs(history):
            try:
                async with self.witness.lock(hold.name, wait=max(2, deadline - time.monotonic())):
                    pass
            except redfence.Busy:
                history.held_locks.add(hold.name)

    async def _add_tasks(self):
        start = time.monotonic()
        for task in self.plan.tasks:
            if start + task["at"] > self.history.calm + self.plan.calm_seconds:
                return
            await asyncio.sleep(start + task["at"] - time.monotonic())
            self.history.read(self.rig.folder / "history")
            if len(self.history.of("add")) - len({run.name for run in self.history.of("run")}) >= MAX_BACKLOG:
                continue
            with self.recorder.call("add", task["name"]):
                while not await self._add(task):
                    await asyncio.sleep(0.1)

    async def _update_in_rust(self):
        """The library reaches the nodes and the store without a server."""
        while time.monotonic() < self.history.calm + self.plan.calm_seconds:
            key = random.choice(SHARED_KEYS)
            mark = uuid.uuid4().hex[:10]
            with self.recorder.call("update", "rust", keys=[key], mark=mark, client="rust") as note:
                reply = await self.rust.call("append", writer=0, key=key, mark=mark)
            note(outcome=reply["value"])
            await asyncio.sleep(0.2)

    async def _add(self, task):
        with suppress(redfence.Unavailable, redfence.Unknown):
            await self.witness.tasks("tasks").add(task["name"], json.dumps(task))
            return True
        return False

    async def _wait(self, condition, seconds, is_working=True):
        """The judge reports what is still missing after `seconds`."""
        deadline = time.monotonic() + seconds
        while True:
            if is_working:
                self.history.stopped = time.monotonic()
            self.history.values["results"] = await self.witness.memory.get("results") or []
            self.history.read(self.rig.folder / "history")
            if condition() or time.monotonic() > deadline:
                return
            await asyncio.sleep(0.5)
