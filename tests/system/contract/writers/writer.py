"""What a pair needs from a writer."""

import asyncio
from abc import ABC, abstractmethod

from adapters.holder import NUMBERS
from table import TABLE

TTL = TABLE["ttl"]

# A pair causes one refusal, and more only if a reservation outlasts the server's wait.
MAX_ATTEMPTS = 10


class Writer(ABC):
    """Increments a counter once. `role` is `first` or `second`, and the two share no Python client."""

    def __init__(self, deployment, way, key, role):
        self.deployment = deployment
        self.way = way
        self.key = key
        self.role = role
        self.number = next(NUMBERS)
        self.name = f"writer-{self.number}"
        """Also the name of its queue."""
        self.lock = {"key": key, "other": self.name, None: None}[way.lock]
        self.reads = []
        self.has_read = asyncio.Event()
        self.may_write = asyncio.Event()

    async def increment(self):
        """Returns once the change is acknowledged."""
        if self.way.task:
            (await self.deployment.witness.call(f"POST /v1/tasks/{self.name}", {"task": "task", "payload": ""})).ok()
        await self.prepare()
        for _ in range(MAX_ATTEMPTS):
            if await self.attempt():
                return
        raise AssertionError(f"{self.way} was refused {MAX_ATTEMPTS} times")

    async def compute(self, count):
        """Lies between every read and its write. `count` is a number or its text, or `None` if there is no value."""
        self.reads.append(int(count or 0))
        self.has_read.set()
        await self.may_write.wait()
        return self.reads[-1] + 1

    @abstractmethod
    async def prepare(self):
        """Gets what all attempts share, such as the claim of the task."""

    @abstractmethod
    async def attempt(self):
        """Returns false after a refusal that the manual describes for this way, and fails after any other."""
