"""A list in shared memory, and the threads and faults of the programs that test the rule for reads."""

import asyncio
import json
import os
import subprocess
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

from support import LIMIT

import redfence
from redfence._sync.transport import path


class Notes:
    """Each write adds a note to the list that it is given. An update is lost if an acknowledged note is missing."""

    def __init__(self, rf, key, stack):
        self.rf = rf
        self.arf = rf.asynchronous
        self.key = key
        self.acknowledged = []
        self.refusals = 0
        self._stack = stack

    def read(self, **options):
        return self.rf.memory.get(self.key, [], **options)

    def aread(self):
        return self.arf.memory.get(self.key, [])

    def write(self, old=(), **options):
        with self.adding(old) as new:
            self.rf.memory.write(self.key, new, **options)

    async def awrite(self, old=()):
        with self.adding(old) as new:
            await self.arf.memory.write(self.key, new)

    @contextmanager
    def adding(self, old):
        """Surrounds a call that stores the list which this yields."""
        note = uuid.uuid4().hex[:6]
        try:
            yield [*old, note]
        except redfence.LeaseLost:
            self.refusals += 1
            raise
        self.acknowledged.append(note)

    def rival(self, lease=None):
        """Another process adds a note. It first breaks the lease, which its holder does not notice."""
        if lease is not None:
            self.rf.transport.call("DELETE", f"/v1/leases/{lease.id}")
        with self.adding(self.read(lease=())) as new:
            self.rf.transport.call("PUT", path("memory", self.key), content=json.dumps(new).encode())

    def pause(self, lease):
        """As if the process had been frozen beyond the lease's TTL, while its successor added a note."""
        self.rival(lease)
        lease._tenure.deadline.until = 0

    def add_beside_rival(self, lease=None):
        old = self.read()
        self.rival(lease)
        self.write(old)

    def missing(self):
        stored = self.read(lease=())
        return [note for note in self.acknowledged if note not in stored]

    def lock(self, name="guard"):
        """Its name is not the key's, so writes do not carry it. No heartbeat reveals a break."""
        return self.rf.lock(f"{self.key}/{name}", ttl=300)

    def alock(self, name="guard"):
        return self.arf.lock(f"{self.key}/{name}", ttl=300)

    def tasks(self, count=1):
        tasks = self.rf.tasks(f"{self.key}/tasks")
        for number in range(count):
            tasks.add(str(number), max_attempts=1)
        return tasks

    def pool(self, threads=1):
        return self._stack.enter_context(ThreadPoolExecutor(threads))

    def thread(self):
        """Starts a thread. Returns a function that makes a call there, as a job of its own."""
        pool = self.pool()
        pool.submit(int).result()
        return lambda *call: pool.submit(*call).result()

    @contextmanager
    def unrelated_lock(self):
        lock = self.lock("unrelated")
        run = self.thread()
        run(lock.__enter__)
        yield
        run(lock.__exit__, None, None, None)


def in_helper(*call):
    """Makes the call in a job that inherits the caller's blocks."""
    return asyncio.run(asyncio.to_thread(*call))


def in_process(notes, program, wrapper=(), preamble=""):
    """Runs a function of a test module in a new interpreter, and takes over what it has counted."""
    script = f"{preamble}\nimport notes, {program.__module__} as module\nnotes.main(module.{program.__name__})"
    command = [*wrapper, sys.executable, "-c", script, notes.rf.url, notes.key]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    acknowledged, refusals = json.loads(subprocess.check_output(command, env=environment, timeout=LIMIT))
    notes.acknowledged += acknowledged
    notes.refusals += refusals


def main(program):
    url, key = sys.argv[1:]
    with ExitStack() as stack, suppress(redfence.Fenced):
        notes = Notes(stack.enter_context(redfence.Client(url)), key, stack)
        run(program, notes)
    print(json.dumps([notes.acknowledged, notes.refusals]))


def run(program, notes):
    result = program(notes)
    if asyncio.iscoroutine(result):
        asyncio.run(result)
