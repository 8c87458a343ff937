"""One update's turns in the server. They only save work: every write still checks its version."""

from __future__ import annotations

import math
import os
import random
import statistics
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import TypeVar

from .._deadline import now
from .._patience import Patience
from ..errors import Busy, RedfenceError
from .queues import acquire_slot, turn
from .transport import AsyncTransport, TurnHeaders, path
from .waiting import sleep

T = TypeVar("T")

# A priority lasts this many times a typical attempt, plus the length of a turn without priority, in seconds.
PRIORITY_FACTOR = 3
SHORT_TURN = 0.25

# The server waits no longer than this for a turn or a reserved key.
SERVER_WAIT = 5.0

# The longest pause before a read that got no turn is repeated.
MAX_PAUSE = 0.1

# How long an update waits for the server to end a turn, which would also end by itself.
GIVE_UP_TIMEOUT = 1.0

# This leaves the application's random sequence alone, and differs between forked processes.
jitter = random.SystemRandom()


class AsyncTurn:
    """A server of 0.5.0 or earlier ignores the headers, and answers at once."""

    def __init__(self, transport: AsyncTransport, patience: Patience) -> None:
        self._transport = transport
        self._patience = patience
        self._name = os.urandom(12).hex()
        self._runs: list[float] = []
        self._round_trip = math.inf
        self._keys: set[str] = set()

    def note_run(self, seconds: float) -> None:
        """Records how long the function took. Any later read follows a conflict, and so asks for priority."""
        self._runs.append(seconds)

    async def read(self, key: str, send: Callable[[dict[str, str]], Awaitable[T]]) -> T:
        """Calls `send` with the headers that wait for the key's turn, or without them once the wait is over."""
        self._keys.add(key)
        # Waiting updates have their own connections, so that they displace no request for a lock.
        pool = (self._transport.endpoint, "turns")
        while True:
            try:
                with self._requesting(), self._patience.waiting():
                    async with turn(pool, key, None if math.isinf(self._patience.left) else self._patience.left):
                        admission, may_wait = acquire_slot(pool, key)
                        async with admission:
                            return await send(self._read_headers(may_wait))
            except Busy:
                if self._patience.left <= 0:
                    return await send({})
            with self._patience.waiting():
                await sleep(min(jitter.uniform(0, MAX_PAUSE), self._patience.left))

    @contextmanager
    def writing(self) -> Iterator[TurnHeaders]:
        """Surrounds the write that ends the turns."""
        until = now() + self._patience.left
        with self._requesting(), self._patience.waiting():
            yield lambda: self._headers(max(0.0, until - now()))

    def note_written(self) -> None:
        """Records that the server has ended the turns."""
        self._keys.clear()

    async def give_up(self) -> None:
        """Ends the turns that no write has ended."""
        with suppress(RedfenceError, RuntimeError):
            while self._keys:
                target = path("turns", self._keys.pop())
                await self._transport.call("DELETE", target, headers=self._headers(), timeout=GIVE_UP_TIMEOUT)

    @contextmanager
    def _requesting(self) -> Iterator[None]:
        begun = now()
        try:
            yield
        finally:
            self._round_trip = min(self._round_trip, now() - begun)

    def _read_headers(self, may_wait: bool) -> dict[str, str]:
        headers = self._headers(self._patience.left if may_wait else 0)
        if self._runs:
            # The median ignores a run that has waited for another update's turn.
            attempt = statistics.median_low(self._runs) + self._round_trip
            headers["redfence-priority-ms"] = str(math.ceil((SHORT_TURN + PRIORITY_FACTOR * attempt) * 1000))
        return headers

    def _headers(self, wait: float = math.inf) -> dict[str, str]:
        headers = {"redfence-turn": self._name}
        if wait < SERVER_WAIT:
            headers["redfence-wait-ms"] = str(math.ceil(wait * 1000))
        return headers
