"""Servers behind HAProxy restart or are upgraded in turn, under Python clients of this build and the last release."""

import asyncio
import json
import signal
import sys
import time
from pathlib import Path

import pytest
from channels import Api
from deployment import LIMIT, TOKEN, deploy
from harness import releases
from harness.programs import BINARY, CHECKOUT

import redfence

RESTARTS = 12

# The release of the Python package, its server, and the roles of such clients.
CLIENTS = [
    ("new", "haproxy", ["writer", "writer", "reader", "reader", "leader", "control"]),
    ("old", "haproxy", ["writer", "reader", "leader"]),
    ("old", "old", ["writer", "reader"]),
]

# The clients of the last release that run while its two servers are upgraded.
ROLES_IN_UPGRADE = ["holder", "leader", "reader", "writer", "writer", "updater", "updater"]
HELD_THROUGHOUT = ["/v1/locks/held", "/v1/leaders/leader"]
# Of the term in drill_client.py, in seconds.
LONGEST_TTL = 30

pytestmark = pytest.mark.long


@pytest.fixture
def old_binary():
    return releases.binary(releases.last())


@pytest.fixture
def old_checkout(tmp_path):
    releases.extract(releases.last(), tmp_path)
    return tmp_path


def test_readers_writers_and_a_leader_outlast_rolling_restarts(old_binary, old_checkout, pytestconfig):
    reports = asyncio.run(drill(old_binary, old_checkout, pytestconfig.option.count))
    check(reports, old_checkout, RESTARTS)


def test_old_clients_keep_their_locks_and_count_exactly_through_an_upgrade(old_binary, old_checkout, pytestconfig):
    reports = asyncio.run(upgrade(old_binary, old_checkout, pytestconfig.option.count))
    check(reports, old_checkout, restarts=2)
    for name, report in reports.items():
        # Read and write locks end with their server.
        if report["role"] not in ("reader", "writer"):
            assert report["losses"] == 0, name


def check(reports, old_checkout, restarts):
    for name, report in reports.items():
        print(f"{name}: {len(report['leases'])} leases, {report['losses']} lost")
        assert Path(report["package"]).is_relative_to(old_checkout) == name.startswith("old"), name
        assert report["torn"] == (1 if report["role"] == "control" else 0), name
        assert report["leases"] or report["role"] in ("control", "updater"), name
        assert report["losses"] <= restarts, name
    assert_exclusion(reports, "writer", "reader")
    assert_exclusion(reports, "leader")


def assert_exclusion(reports, exclusive, shared=None):
    ends = {exclusive: 0, shared: 0}
    leases = [(*lease, each["role"]) for each in reports.values() if each["role"] in ends for lease in each["leases"]]
    for start, end, role in sorted(leases):
        assert start >= (max(ends.values()) if role == exclusive else ends[exclusive]), role
        ends[role] = max(ends[role], end)


async def drill(old_binary, old_checkout, count):
    async with deploy("redis", "haproxy") as deployment:
        rig, old_server = deployment.rig, Api(deployment.rig.port())
        await deployment.serve(old_server, binary=old_binary)
        rf = await deployment.stack.enter_async_context(redfence.AsyncClient(deployment.api.url, verify=deployment.tls))
        await rf.memory.write("counter", {"count": 0, "copy": 0})
        checkouts, servers = {"new": CHECKOUT, "old": old_checkout}, {"haproxy": deployment.api, "old": old_server}
        clients = {}
        for package, server, roles in CLIENTS:
            for role in roles:
                name = f"{package}-{role}-{len(clients)}"
                clients[name] = start_client(rig, checkouts[package], name, role, servers[server], count // 4)

        await restart_in_turn(deployment, rf, clients, count)
        reports = await finish(rig, clients)
        assert (await rf.memory.get("counter"))["count"] == count
        return reports


def start_client(rig, checkout, name, role, server, updates):
    program = Path(__file__).with_name("drill_client.py")
    return rig.spawn(sys.executable, program, name, role, server.url, updates, PYTHONPATH=str(checkout / "python/src"))


async def finish(rig, clients):
    """Stops the clients, and returns their reports."""
    rig.write("stop", "")
    for name, client in clients.items():
        assert await asyncio.to_thread(client.wait, LIMIT) == 0, name
    return {name: json.loads(rig.read(f"{name}.json")) for name in clients}


async def restart_in_turn(deployment, rf, clients, count):
    """Returns when the counter is complete. Every reading until then must show the first leader."""
    election = rf.election("leader")
    leader = await asyncio.wait_for(anext(each async for each in election.watch() if each), LIMIT)

    async def reach(goal):
        async with asyncio.timeout(3 * LIMIT):
            while True:
                assert await election.leader() == leader
                assert not [name for name, client in clients.items() if client.poll()]
                if (reached := (await rf.memory.get("counter"))["count"]) >= goal:
                    return reached
                await asyncio.sleep(0.1)

    for number in range(RESTARTS):
        assert await reach(count * (number + 1) // (RESTARTS + 3)) < count, "the writers ended before the restarts"
        await deployment.stop_server(number % 3, signal.SIGTERM if number % 2 else signal.SIGKILL)
        await deployment.start_server(number % 3)
    await reach(count)


async def upgrade(old_binary, old_checkout, count):
    """Two writers and two updaters each make a quarter of `count` increments. The witness observes them."""
    async with deploy("redis", "haproxy", binary=old_binary, behind_haproxy=2) as deployment:
        rig = deployment.rig
        rf = await deployment.stack.enter_async_context(redfence.AsyncClient(deployment.witness.url, token=TOKEN))
        await rf.memory.write("counter", {"count": 0, "copy": 0})
        await rf.memory.write("updates", 0)
        clients = {}
        for role in ROLES_IN_UPGRADE:
            name = f"old-{role}-{len(clients)}"
            clients[name] = start_client(rig, old_checkout, name, role, deployment.api, count // 4)

        async def counts():
            return [(await rf.memory.get("counter"))["count"], await rf.memory.get("updates")]

        async def long_leases():
            """Whether the lock is held, and the token of the term."""
            responses = [await deployment.witness.call(f"GET {path}") for path in HELD_THROUGHOUT]
            lock, election = (response.ok() for response in responses)
            return [lock["state"] == "held", (election["leader"] or {}).get("token")]

        async def until(condition):
            async with asyncio.timeout(3 * LIMIT):
                while not await condition():
                    assert not [name for name, client in clients.items() if client.poll()]
                    await asyncio.sleep(0.1)

        async def are_held():
            return all(await long_leases())

        await until(are_held)
        at_start = await long_leases()

        async def reach(goal):
            async def is_reached():
                assert await long_leases() == at_start
                return min(await counts()) >= goal

            await until(is_reached)

        total = count // 2
        deployment.binary = BINARY
        for number in range(2):
            await reach(total * (number + 1) // 4)
            await deployment.stop_server(number, signal.SIGTERM)
            await deployment.start_server(number)
            assert max(await counts()) < total, "a count ended before the upgrade"
        await reach(total)

        # Clients of this build start once the servers are upgraded.
        async with redfence.AsyncClient(deployment.api.url, verify=deployment.tls) as new:
            assert await new.try_acquire("held") is None
        # Only an extension by an upgraded server keeps a lease for this long.
        upgraded = time.monotonic()

        async def have_outlasted_their_ttl():
            assert await long_leases() == at_start
            return time.monotonic() > upgraded + LONGEST_TTL

        await until(have_outlasted_their_ttl)
        reports = await finish(rig, clients)
        assert await counts() == [total, total]
        return reports
