"""What the steps need from an adapter."""

import asyncio
import itertools
from abc import ABC, abstractmethod
from contextlib import suppress
from dataclasses import dataclass

NUMBERS = itertools.count(1)


@dataclass
class Wanted:
    """Times are in seconds. A semaphore has one permit, and a leader's value is the name of its election."""

    kind: str
    name: str
    ttl: int
    wait: int
    min_hold: int = 0
    again: bool = False
    """Whether a leader campaigns again after a loss."""

    @property
    def companion(self):
        """The other lock of a set. It is acquired first."""
        return f"0.{self.name}"


@dataclass
class Grant:
    token: int
    resource: str


class Holder(ABC):
    """Acquires one lease, and works under it until it is told to finish.

    A call that fails returns `lost` or `unavailable`. Some interfaces also have `watch`, `renew` and `release`.
    """

    def __init__(self, deployment, wanted):
        self.deployment, self.wanted, self.number = deployment, wanted, next(NUMBERS)
        self.grant = None
        """Set while the work runs."""
        self.finishing = asyncio.Event()
        self.outcome = asyncio.create_task(self.hold())

    @abstractmethod
    async def hold(self):
        """Returns `finished`, `busy`, `lost`, `cancelled` or `unsupported`."""

    @abstractmethod
    async def cancel(self):
        """Interrupts the wait or the work."""

    @abstractmethod
    async def read(self, key):
        """Returns the value under the lease, or `missing`."""

    @abstractmethod
    async def write(self, key, value):
        """Returns `written`."""

    async def finish(self):
        self.finishing.set()

    async def finishes_within(self, seconds):
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.finishing.wait()
        return self.finishing.is_set()
