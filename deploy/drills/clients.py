"""Clients for the drills. They use raw streams, so that they can misbehave and cost less than the server."""

import asyncio
import json
import re
import ssl
import time
from dataclasses import dataclass, field
from typing import Any

Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@dataclass
class Client:
    port: int
    tls: ssl.SSLContext | None = None
    token: str = "none"
    keep_alive: bool = True
    retries: int = 0
    idle: list[Stream] = field(default_factory=list)
    turns: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(32))

    async def connect(self) -> Stream:
        name = "redfence" if self.tls else None
        return await asyncio.open_connection("127.0.0.1", self.port, ssl=self.tls, server_hostname=name)

    def request(self, line: str, body: Any = b"", **headers: object) -> bytes:
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        usual = {"host": "localhost", "authorization": f"Bearer {self.token}", "content_type": "application/json"}
        fields = {**usual, "content_length": len(data), **headers}
        head = "".join(f"{name.replace('_', '-')}: {value}\r\n" for name, value in fields.items())
        return f"{line} HTTP/1.1\r\n{head}\r\n".encode() + data

    async def once(self, request: bytes) -> tuple[int, bytes]:
        """The status and the body. A streamed body is not read."""
        reader, writer = self.idle.pop() if self.idle else await self.connect()
        reusable = False
        try:
            writer.write(request)
            head = await reader.readuntil(b"\r\n\r\n")
            length = re.search(rb"(?i)content-length: (\d+)", head)
            body = await reader.readexactly(int(length[1])) if length else b""
            reusable = self.keep_alive and length is not None and b"connection: close" not in head
            return int(head.split()[1]), body
        finally:
            if reusable:
                self.idle.append((reader, writer))
            else:
                writer.transport.abort()

    async def call(self, line: str, body: Any = b"", **headers: object) -> tuple[int, bytes]:
        """Retries after connection errors and the statuses of an outage."""
        async with self.turns:
            while True:
                try:
                    status, answer = await self.once(self.request(line, body, **headers))
                    if status not in (502, 503, 504):
                        return status, answer
                except (OSError, EOFError):
                    pass
                self.retries += 1
                await asyncio.sleep(0.05)

    async def expect(self, wanted: int, line: str, body: Any = b"", **headers: object) -> Any:
        status, answer = await self.call(line, body, **headers)
        assert status == wanted, (line, status, answer)
        return json.loads(answer)

    async def acquire(self, resource: str, ttl: int) -> Any:
        asked = {"resource": resource, "ttl_ms": ttl * 1000, "wait_ms": 60_000}
        return await self.expect(201, "POST /v1/leases", asked)


class Holders:
    """Holds leases with evenly spread heartbeats. A lease is lost on a refusal or a missed deadline."""

    def __init__(self, client: Client, ttl: int) -> None:
        self.client, self.ttl = client, ttl
        self.deadlines: dict[str, float] = {}
        self.latencies: list[float] = []
        self.tasks: list[asyncio.Task[None]] = []

    async def acquire(self, count: int) -> None:
        numbers, start, period = iter(range(count)), time.monotonic(), self.ttl / 3

        async def take() -> None:
            for number in numbers:
                sent = time.monotonic()
                lease = await self.client.acquire(f"held/{number}", self.ttl)
                self.deadlines[lease["lease_id"]] = deadline(sent, lease)
                self.tasks.append(asyncio.create_task(keep(lease["lease_id"], start + period * number / count)))

        async def keep(lease: str, phase: float) -> None:
            while True:
                await asyncio.sleep((phase - time.monotonic()) % period)
                await self.heartbeat(lease)

        await asyncio.gather(*(take() for _ in range(8)))

    async def heartbeat(self, lease: str) -> None:
        sent = time.monotonic()
        answer = await self.client.expect(200, f"POST /v1/leases/{lease}/heartbeat")
        assert time.monotonic() < self.deadlines[lease], "a lease missed its deadline"
        self.latencies.append(time.monotonic() - sent)
        self.deadlines[lease] = deadline(sent, answer)

    async def check(self) -> None:
        """Raises the first loss so far, and sends a few heartbeats now."""
        for task in self.tasks:
            if task.done():
                task.result()
        for lease in list(self.deadlines)[:6]:
            await self.heartbeat(lease)

    async def release(self) -> None:
        """Fails unless every lease is still held."""
        await self.check()
        for task, lease in zip(self.tasks, self.deadlines, strict=True):
            assert task.cancel() and time.monotonic() < self.deadlines[lease], "a lease was lost"
            answer = await self.client.expect(200, f"DELETE /v1/leases/{lease}")
            assert answer["outcome"] != "not_held", answer

    def summary(self) -> str:
        times = sorted(1000 * seconds for seconds in self.latencies)
        median, p99 = times[len(times) // 2], times[len(times) * 99 // 100]
        return f"{len(times)} heartbeats: median {median:.1f} ms, p99 {p99:.1f} ms, slowest {times[-1]:.0f} ms"


def deadline(sent: float, answer: dict[str, int]) -> float:
    return sent + (0.84 * answer["elapsed_ms"] + answer["validity_ms"]) / 1000
