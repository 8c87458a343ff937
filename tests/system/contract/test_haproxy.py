"""The shipped HAProxy configuration, with a server that fails its health checks."""

import asyncio
import signal

from channels import Api
from deployment import deploy
from rig import until


def test_a_slow_server_still_gets_the_heartbeats_of_its_leases():
    async def run():
        async with deploy("redis", "haproxy") as deployment:
            wanted = {"resource": "report", "mode": "read", "ttl_ms": 280_000}
            first = Api(deployment.ports[0], deployment.tls)
            response = await first.call("POST /v1/leases", wanted)
            name = response.headers["redfence-server"]
            while (await deployment.api.call("GET /healthz")).headers.get("redfence-server") != name:
                pass

            server = deployment.servers[first.port]
            server.send_signal(signal.SIGSTOP)
            await until(lambda: "api/one is DOWN" in deployment.rig.read("log"))
            request = f"POST /v1/leases/{response.ok()['lease_id']}/heartbeat"
            heartbeat = asyncio.create_task(deployment.api.call(request, {}))
            # HAProxy has routed the heartbeat once it answers a later request.
            await deployment.api.call("GET /healthz")
            server.send_signal(signal.SIGCONT)
            assert (await heartbeat).status == 200

    asyncio.run(run())


def test_a_guarded_write_reaches_the_server_of_its_lease():
    async def run():
        async with deploy("redis", "haproxy") as deployment:
            wanted = {"resource": "report", "mode": "write", "ttl_ms": 280_000}
            lease = (await deployment.api.call("POST /v1/leases", wanted)).ok()
            # The servers would otherwise take turns.
            for _ in range(2 * len(deployment.ports)):
                (await deployment.api.call("PUT /v1/memory/status", "1", {"redfence-guard": lease["lease_id"]})).ok()

    asyncio.run(run())


def test_requests_are_served_when_all_servers_fail_their_checks():
    async def run():
        async with deploy("redis", "haproxy") as deployment:
            servers = [deployment.servers[port] for port in deployment.ports]
            for server in servers:
                server.send_signal(signal.SIGSTOP)
            await until(lambda: " 0 active " in deployment.rig.read("log"))
            request = asyncio.create_task(deployment.api.call("GET /healthz"))
            # Time for a refusal to arrive.
            await asyncio.wait([request], timeout=1)
            for server in servers:
                server.send_signal(signal.SIGCONT)
            assert (await request).status == 200

    asyncio.run(run())


def test_a_waiter_whose_connection_closes_leaves_the_queue():
    async def run():
        async with deploy("redis", "haproxy") as deployment:
            wanted = {"resource": "report", "ttl_ms": 280_000}
            holder = (await deployment.witness.call("POST /v1/leases", wanted)).ok()

            async def has_waiter():
                return bool((await deployment.witness.call("GET /v1/locks/report")).ok().get("waiters"))

            connections = []
            request = deployment.api.call("POST /v1/leases", wanted | {"wait_ms": 60_000}, sent=connections.append)
            waiter = asyncio.create_task(request)
            async with asyncio.timeout(20):
                while not await has_waiter():
                    await asyncio.sleep(0.05)
                connections[0].transport.abort()
                await asyncio.gather(waiter, return_exceptions=True)
                while await has_waiter():
                    await asyncio.sleep(0.05)
            (await deployment.witness.call(f"DELETE /v1/leases/{holder['lease_id']}")).ok()
            (await deployment.api.call("POST /v1/leases", wanted | {"wait_ms": 20_000})).ok()

    asyncio.run(run())
