"""Restarts and kills three servers behind HAProxy and rotates their credentials, while 1,000 leases are held and
three clients each add 1,000 to a counter under a lock. Needs haproxy, openssl and redis-server."""

import asyncio
import json
import re
import signal
import ssl
from collections.abc import Awaitable, Callable
from functools import partial

from clients import Client, Holders
from overload import INITIALIZE
from rig import Process, Rig, main, until

OLD, NEW = "the-old-secret-value", "the-new-secret-value"
MCP = "application/json, text/event-stream"
CERTIFICATE = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"


class Fleet:
    def __init__(self, rig: Rig) -> None:
        self.rig = rig
        self.ports = [rig.port() for _ in range(3)]
        self.servers: dict[int, Process] = {}

    async def start(self) -> None:
        rig = self.rig
        self.store, *self.nodes = await rig.redis(4, "--requirepass", OLD)
        await rig.run(f"{CERTIFICATE} -subj /CN=ca -addext keyUsage=keyCertSign -keyout ca.key -out ca.pem")
        await self.issue_certificate()
        rig.write("password", OLD)
        self.write_tokens(OLD)
        self.tls = ssl.create_default_context(cafile=rig.folder / "ca.pem")
        self.client = Client(rig.port(), self.tls, OLD)
        self.holder = Client(self.client.port, self.tls, OLD)
        for port in self.ports:
            await self.start_server(port)
        await rig.haproxy(self.client.port, self.ports, "ca.pem")

    async def start_server(self, port: int) -> None:
        files = "--tokens=tokens --tls-certificate=server.pem --tls-key=server.key"
        files += " --node-credentials=password --store-credentials=password"
        store = f"--store=redis://127.0.0.1:{self.store}?trust_settings=yes"
        self.servers[port] = await self.rig.server(port, self.nodes, store, *files.split())
        await self.direct(port).expect(200, "GET /readyz")

    def direct(self, port: int, token: str = NEW) -> Client:
        return Client(port, self.tls, token, keep_alive=False)

    async def issue_certificate(self) -> None:
        leaf = "-subj /CN=redfence -addext subjectAltName=DNS:redfence -addext basicConstraints=CA:FALSE"
        await self.rig.run(f"{CERTIFICATE} {leaf} -CA ca.pem -CAkey ca.key -keyout server.key -out server.pem")

    def write_tokens(self, *tokens: str) -> None:
        self.rig.write("tokens", json.dumps([{"name": "agent", "token": tokens, "rights": ["lock", "read", "write"]}]))

    async def reload(self) -> None:
        before = self.rig.read("log").count("reloaded tokens")
        for server in self.servers.values():
            server.send_signal(signal.SIGHUP)
        await until(lambda: self.rig.read("log").count("reloaded tokens") == before + 3)

    async def restart(self, port: int, how: signal.Signals) -> None:
        self.servers[port].send_signal(how)
        await asyncio.to_thread(self.servers[port].wait)
        await asyncio.sleep(0 if self.rig.small else 2)
        await self.start_server(port)

    async def add_credentials(self) -> None:
        await self.tell_redis(OLD, f"ACL SETUSER default >{NEW}")
        self.rig.write("password", NEW)
        self.write_tokens(OLD, NEW)
        await self.issue_certificate()
        await self.reload()
        session = await self.open_session()
        self.client.token = self.holder.token = NEW
        for _ in range(3):
            ping = {"jsonrpc": "2.0", "method": "notifications/initialized"}
            status, body = await self.client.call("POST /mcp", ping, accept=MCP, mcp_session_id=session)
            assert status == 202, body

    async def open_session(self) -> str:
        while True:
            reader, writer = await self.client.connect()
            writer.write(self.client.request("POST /mcp", INITIALIZE, accept=MCP, connection="close"))
            found = re.search(rb"mcp-session-id: (\S+)", await reader.read())
            writer.close()
            if found:
                return found[1].decode()

    async def revoke_credentials(self) -> None:
        self.write_tokens(NEW)
        await self.reload()
        await self.tell_redis(NEW, f"ACL SETUSER default <{OLD}")
        await self.tell_redis(NEW, "CLIENT KILL USER default")
        for port in self.ports:
            await self.direct(port, OLD).expect(401, "GET /v1/memory/counter")
            await self.direct(port).expect(200, "GET /readyz")
            served = await asyncio.to_thread(ssl.get_server_certificate, ("127.0.0.1", port))
            assert served == self.rig.read("server.pem")

    async def tell_redis(self, password: str, command: str) -> None:
        for port in [self.store, *self.nodes]:
            await self.rig.run(f"redis-cli -e --no-auth-warning -a {password} -p {port} {command}")


async def increment(client: Client, ttl: int, meanwhile: Callable[[], Awaitable[None]] | None = None) -> None:
    """The write names no version, so only the lock prevents a lost update."""
    grant = await client.acquire("counter", ttl)
    lease = grant["lease_id"]
    value = await client.expect(200, "GET /v1/memory/counter", redfence_lease=lease)
    if meanwhile:
        await meanwhile()
    await client.expect(200, "PUT /v1/memory/counter", value + 1, redfence_lease=lease, idempotency_key=grant["token"])
    while (await client.expect(200, f"DELETE /v1/leases/{lease}"))["outcome"] == "unknown":
        await asyncio.sleep(0.05)


async def check_routing(client: Client, ttl: int) -> None:
    """Every request under a lease that only one server knows must reach that server, without a retry."""
    # The id of a claim that does not exist. The server looks at the lock's lease first.
    claim = "claim.AAAABwAAAAAAAOpgYS9iAGMvZA"
    for mode in ("read", "write"):
        asked = {"resource": "catalog", "mode": mode, "ttl_ms": ttl * 1000, "wait_ms": 60_000}
        lease = (await client.expect(201, "POST /v1/leases", asked, redfence_waiter=mode))["lease_id"]
        requests = [client.request(f"POST /v1/leases/{lease}/heartbeat")]
        for leases in (lease, f"{lease}, {claim}", f"{claim}, {lease}"):
            requests.append(client.request("GET /v1/memory/catalog", redfence_lease=leases))
        for request in requests * 3:
            _, answer = await client.once(request)
            assert json.loads(answer).get("reason") in (None, "stale"), (request, answer)
        assert (await client.expect(200, f"DELETE /v1/leases/{lease}"))["outcome"] == "released"


async def drill(rig: Rig) -> None:
    leases, rounds, ttl = (12, 10, 120) if rig.small else (1000, 1000, 15)
    fleet = Fleet(rig)
    await fleet.start()
    client, holders = fleet.client, Holders(fleet.holder, ttl)
    await check_routing(client, ttl)
    await holders.acquire(leases)
    await client.expect(200, "PUT /v1/memory/counter", 0)
    faults: list[Callable[[], Awaitable[None]]] = [
        *(partial(fleet.restart, port, how) for how in (signal.SIGTERM, signal.SIGKILL) for port in fleet.ports),
        fleet.add_credentials,
        fleet.revoke_credentials,
    ]
    share = rounds // len(faults)

    async def count(times: int) -> None:
        for _ in range(times):
            await increment(client, ttl)

    for number, fault in enumerate(faults, 1):
        if rig.small:
            # Within a hold. A kill during a grant would leave the lock taken for its TTL.
            await increment(client, ttl, fault)
            await asyncio.gather(count(1), count(1))
        else:
            counting = asyncio.gather(*(count(share) for _ in range(3)))
            await asyncio.sleep(0.1)
            await asyncio.gather(counting, fault())
        await holders.check()
        print(f"fault {number} of {len(faults)}: {client.retries + fleet.holder.retries} retries so far", flush=True)
    await asyncio.gather(*(count(rounds % len(faults)) for _ in range(3)))
    await asyncio.sleep(0 if rig.small else ttl)
    total = await client.expect(200, "GET /v1/memory/counter")
    assert total == 3 * rounds, total
    await holders.release()
    print(f"counter {total}; all {leases} leases kept; {holders.summary()}")


if __name__ == "__main__":
    main(drill, __doc__)
