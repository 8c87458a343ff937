"""One update's turns, priorities and reservations. They only save work: every write still checks its version."""

from __future__ import annotations

import math
import os
import random
import statistics
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import TypeVar

from .._leases.fencing import Leases
from .._leases.held_keys import PERIOD, HeldKeys
from .._memory.patience import Patience
from .._runtime.deadline import now
from ..errors import Busy, RedfenceError, _is_transient
from .queues import acquire_slot, turn
from .transport import AsyncTransport, TurnHeaders, path
from .waiting import sleep

T = TypeVar("T")

# A priority is renewed for this many typical attempts, plus the length of a turn without priority, in seconds.
PRIORITY_FACTOR = 3
SHORT_TURN = 0.25

# The server waits no longer than this for a turn or a reserved key.
SERVER_WAIT = 5.0

# How many of the latest reads and writes are timed.
TIMED_REQUESTS = 1000

# The longest pause before a read that got no turn is repeated.
MAX_PAUSE = 0.1

# How long an update waits for the server to end a turn, which would also end by itself.
GIVE_UP_TIMEOUT = 1.0

# This leaves the application's random sequence alone, and differs between forked processes.
jitter = random.SystemRandom()


class AsyncTurn:
    """What one update holds at the server, and the headers that name it."""

    def __init__(self, transport: AsyncTransport, patience: Patience, is_overdue: Callable[[], bool]) -> None:
        self._transport = transport
        self._patience = patience
        self._identity = {"redfence-turn": os.urandom(12).hex(), "redfence-renews": "true"}
        self._runs: list[float] = []
        self._requests: deque[float] = deque(maxlen=TIMED_REQUESTS)
        self.held = HeldKeys(self._identity, is_overdue)
        self._may_take_early = False

    @property
    def runs(self) -> int:
        """How often the function has run."""
        return len(self._runs)

    def note_run(self, seconds: float) -> None:
        """Records how long the function took. Any later read follows a conflict, and so asks for priority."""
        self._runs.append(seconds)
        self._may_take_early = True

    def note_request(self, seconds: float) -> None:
        """Records how long a read or a write took."""
        self._requests.append(seconds)

    def limit(self) -> float:
        """For how many seconds after its reads an attempt may hold its keys, once the function has run."""
        # The medians ignore a run or a request that has waited for another update.
        reads = statistics.median_low(self._requests) * max(1, len(self.held.paths))
        return SHORT_TURN + PRIORITY_FACTOR * (statistics.median_low(self._runs) + reads)

    async def read(self, key: str, send: Callable[[dict[str, str]], Awaitable[T]]) -> T:
        """Calls `send` with the headers that wait for the key's turn, or without them once the wait is over."""
        self._add(key)
        try:
            return await self._wait(key, send, math.inf)
        except Busy:
            return await send({})

    async def take_all(self, keys: Sequence[str], leases: Leases | None) -> None:
        """Waits for the priorities of several keys together. Raises `Busy` after one wait of the server."""

        async def send(headers: dict[str, str]) -> None:
            body = {"keys": list(self.held.paths)}
            await self._transport.call_again(
                "POST", path("turns"), json=body, headers=headers, leases=leases, read_only=True, waits=True
            )

        await self._wait(keys[0], send, now() + SERVER_WAIT)

    def reserving(self, key: str, lease_headers: dict[str, str]) -> dict[str, str]:
        """The headers of a read that reserves the key for the rest of the call."""
        self.note_reserved(key, lease_headers)
        return {**lease_headers, "redfence-reserve": "true", "redfence-renews": "true"}

    def note_reserved(self, key: str, lease_headers: dict[str, str]) -> None:
        """Renews the key's reservation under this lease for the rest of the call."""
        self._add(key)
        self.held.headers = self._identity | lease_headers
        self._transport.heartbeats.get().renew(self.held, math.inf)

    @contextmanager
    def writing(self) -> Iterator[TurnHeaders]:
        """Surrounds the write that ends the turns."""
        until = now() + self._patience.left
        with self._patience.waiting():
            yield lambda: self._headers(max(0.0, until - now()))

    def note_written(self, sent: float) -> None:
        """Records that a write, first sent at that time, has freed the keys."""
        self._transport.heartbeats.get().forget(self.held)
        # A renewal that overlapped the write may have arrived after it.
        if self.held.answered_at < sent:
            self.held.paths.clear()

    async def give_up(self) -> None:
        """Frees the keys that no write has freed."""
        if not self.held.paths:
            return
        self._transport.heartbeats.get().forget(self.held)
        try:
            for key, target in list(self.held.paths.items()):
                await self._transport.call("DELETE", target, headers=self.held.headers, timeout=GIVE_UP_TIMEOUT)
                del self.held.paths[key]
        except (RedfenceError, RuntimeError) as error:
            if isinstance(error, RedfenceError) and not _is_transient(error):
                self.held.paths.clear()

    def abandon(self) -> None:
        """Leaves the keys that are still held to the heartbeat thread."""
        if not self.held.paths:
            return
        heartbeats = self._transport.heartbeats.get()
        heartbeats.forget(self.held)
        # No thread starts while the interpreter shuts down, or without file descriptors.
        with suppress(RuntimeError, OSError):
            heartbeats.give_up(list(self.held.paths.values()), self.held.headers)

    def _add(self, key: str) -> None:
        self.held.paths[key] = path("turns", key)

    async def _wait(self, key: str, send: Callable[[dict[str, str]], Awaitable[T]], until: float) -> T:
        """Repeats `send` until it gets its turn. Raises `Busy` at that time, or once the caller's wait is over."""
        # Waiting updates have their own connections, so that they displace no request for a lock.
        pool = (self._transport.endpoint, "turns")
        while True:
            if self._may_take_early and self.held.until <= now():
                self._restart_limit()
            try:
                with self._patience.waiting():
                    async with turn(pool, key, None if math.isinf(self._patience.left) else self._patience.left):
                        admission, may_wait = acquire_slot(pool, key)
                        async with admission:
                            answer = await send(self._read_headers(may_wait))
                self._restart_limit()
                return answer
            except Busy as busy:
                if busy.problem.get("reason") == "reserved":
                    self._may_take_early = False
                if self._patience.left <= 0 or now() >= until:
                    raise
            with self._patience.waiting():
                await sleep(min(jitter.uniform(0, MAX_PAUSE), self._patience.left))

    def _restart_limit(self) -> None:
        limit = self.limit() if self._runs else 0.0
        if limit > PERIOD:
            self._transport.heartbeats.get().renew(self.held, now() + limit)
        else:
            self.held.until = -math.inf

    def _read_headers(self, may_wait: bool) -> dict[str, str]:
        headers = self._headers(self._patience.left if may_wait else 0)
        if self._runs:
            headers["redfence-priority-ms"] = str(math.ceil(self.limit() * 1000))
        if self._may_take_early:
            headers["redfence-priority-early"] = "true"
        return headers

    def _headers(self, wait: float = math.inf) -> dict[str, str]:
        headers = dict(self._identity)
        if wait < SERVER_WAIT:
            headers["redfence-wait-ms"] = str(math.ceil(wait * 1000))
        return headers
