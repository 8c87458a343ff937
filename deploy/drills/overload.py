"""Offers a server ten times each of its limits, within 512 MiB and 1,024 files. Meanwhile leases are kept with
heartbeats that each need a new connection. Needs redis-server, and 10,000 open files for the client."""

import asyncio
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from clients import Client, Holders
from rig import Process, Rig, main, peak_memory, until

HELLO = {"protocolVersion": "2025-11-25", "capabilities": {}, "clientInfo": {"name": "drill", "version": "1"}}
INITIALIZE = {"jsonrpc": "2.0", "id": 0, "method": "initialize", "params": HELLO}
CLOSED = "closed"


@dataclass
class Overload:
    server: Process
    client: Client
    holders: Holders

    async def flood(self, name: str, request: bytes, limit: int, refusal: str, count: int = 0) -> None:
        """Sends a request on many connections and leaves them open, with all but the status unread."""
        count, turns = count or 10 * limit, asyncio.Semaphore(64)
        outcomes: Counter[str] = Counter()
        writers = []

        async def send() -> None:
            try:
                async with turns:
                    reader, writer = await self.client.connect()
                    writers.append(writer)
                    for at in range(0, len(request), 1 << 20):
                        writer.write(request[at : at + (1 << 20)])
                        await writer.drain()
                outcomes[(await reader.readexactly(12))[-3:].decode()] += 1
            except (OSError, EOFError):
                outcomes[CLOSED] += 1

        tasks = [asyncio.create_task(send()) for _ in range(count)]
        await until(lambda: outcomes.total() >= count - limit)
        # A stalled request that was admitted ends with 408.
        assert outcomes[refusal] and set(outcomes) <= {refusal, CLOSED, "200", "408", "503"}, (name, outcomes)
        await self.report(name, count, outcomes)
        for task in tasks:
            task.cancel()
        for writer in writers:
            writer.transport.abort()
        while b"\nhttp_server_buffered_bytes 0\n" not in (await self.client.call("GET /metrics"))[1]:
            await asyncio.sleep(0.05)
        await self.client.expect(404, "GET /v1/memory/absent")

    async def exhaust(self, name: str, line: str, body: Callable[[int], Any], limit: int) -> None:
        """Asks for something that outlives its request."""
        numbers = iter(range(10 * limit))
        outcomes: Counter[str] = Counter()

        async def ask() -> None:
            for number in numbers:
                status, _ = await self.client.call(line, body(number), accept="application/json, text/event-stream")
                outcomes[str(status)] += 1

        await asyncio.gather(*(ask() for _ in range(4)))
        assert 9 * limit <= outcomes["429"] < 10 * limit, (name, outcomes)
        await self.report(name, 10 * limit, outcomes)

    async def report(self, name: str, count: int, outcomes: Counter[str]) -> None:
        assert self.server.poll() is None, f"the server ended under {name}"
        await self.holders.check()
        await self.holders.client.expect(200, "GET /readyz")
        print(f"{count} {name}: {dict(outcomes)}; peak memory {peak_memory(self.server)}", flush=True)


async def drill(rig: Rig) -> None:
    defaults = {"connections": 1024 - 128, "body": 16 << 20, "buffered": 64 << 20, "sessions": 500, "leases": 20_000}
    small = {"connections": 16, "body": 100_000, "buffered": 400_000, "sessions": 2, "leases": 24}
    limits, port = small if rig.small else defaults, rig.port()
    options = [f"--max-{name}={limit}" for name, limit in small.items() if rig.small]
    server = await rig.server(port, await rig.redis(3), f"--store={rig.store}", *options)
    client, holders = Client(port), Holders(Client(port, keep_alive=False), 120 if rig.small else 15)
    await holders.acquire(3 if rig.small else 100)
    run, request = Overload(server, client, holders), client.request
    connections, large = limits["connections"], b"x" * (limits["body"] * 9 // 10)
    fit = limits["buffered"] // len(large)

    await run.flood("idle connections", b"", connections, CLOSED)
    waiter = request("POST /v1/leases", {"resource": "held/0", "wait_ms": 60_000})
    await run.flood("waiters", waiter, connections // 2, "429")
    await run.flood("stalled requests", request("PUT /v1/memory/k", b"xx")[:-1], connections * 3 // 4, "503")
    await run.flood("oversized bodies", request("PUT /v1/memory/k", content_length=10 * limits["body"]), 0, "413", 10)
    note = request("POST /v1/leases", {"resource": "r", "holder": {"name": "x" * 40_960}})
    await run.flood("oversized notes", note, 0, "413", 10)
    await run.exhaust("MCP sessions", "POST /mcp", lambda _: INITIALIZE, limits["sessions"])
    await run.exhaust("leases", "POST /v1/leases", lambda n: {"resource": str(n), "ttl_ms": 300_000}, limits["leases"])
    await run.flood("unfinished uploads", request("PUT /v1/memory/k", large)[:-1], fit, "503", 45)
    # Small responses would fit into the kernel's socket buffers.
    if not rig.small:
        await run.flood("uploads", request("PUT /v1/memory/k", large), 0, "503", 45)
        document = b'{"rows":[' + b'{"id":1,"ok":true},' * (len(large) // 19) + b"0]}"
        await client.expect(200, "PUT /v1/memory/k", document)
        await run.flood("uploads of JSON", request("PUT /v1/memory/k", document), 0, "503", 45)
        await run.flood("unread values", request("GET /v1/memory/k"), 0, "503", 45)
        for number in range(100):
            await client.expect(200, f"PUT /v1/memory/page-{number}", b"\xff" * 4_000_000)
        await run.flood("unread listings", request("GET /v1/memory?prefix=page"), 0, "503", 160)
    await holders.release()
    print(f"all {len(holders.deadlines)} leases kept; {holders.summary()}")


if __name__ == "__main__":
    main(drill, __doc__)
