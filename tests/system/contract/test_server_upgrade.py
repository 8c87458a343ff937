"""Servers behind HAProxy are upgraded in turn, and one is killed, under Python clients of the last release."""

import asyncio
import json
import signal
import sys
import time
from pathlib import Path

import pytest
from deployment import LIMIT, TOKEN, deploy
from harness import releases
from harness.programs import BINARY, CHECKOUT

import redfence

# The clients of the last release that run while its two servers are upgraded.
ROLES_IN_UPGRADE = ["holder", "leader", "reader", "writer", "writer", "updater", "updater"]
HELD_THROUGHOUT = ["/v1/locks/held", "/v1/leaders/leader"]
# Of the term in upgrade_client.py, in seconds.
LONGEST_TTL = 30

pytestmark = pytest.mark.long


@pytest.fixture
def old_binary():
    return releases.binary(releases.last())


@pytest.fixture
def old_checkout(tmp_path):
    releases.extract(releases.last(), tmp_path)
    return tmp_path


def test_old_clients_keep_their_locks_and_count_exactly_through_an_upgrade(old_binary, old_checkout, pytestconfig):
    reports = asyncio.run(upgrade(old_binary, old_checkout, pytestconfig.option.count))
    check(reports, old_checkout, restarts=3)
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


def start_client(rig, checkout, name, role, server, updates):
    program = Path(__file__).with_name("upgrade_client.py")
    return rig.spawn(sys.executable, program, name, role, server.url, updates, PYTHONPATH=str(checkout / "python/src"))


async def finish(rig, clients):
    """Stops the clients, and returns their reports."""
    rig.write("stop", "")
    for name, client in clients.items():
        assert await asyncio.to_thread(client.wait, LIMIT) == 0, name
    return {name: json.loads(rig.read(f"{name}.json")) for name in clients}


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
            await reach(total * (number + 1) // 6)
            await deployment.stop_server(number, signal.SIGTERM)
            await deployment.start_server(number)
            assert max(await counts()) < total, "a count ended before the upgrade"
        # Clients of this build start once the servers are upgraded.
        for role in ("reader", "control"):
            clients[f"new-{role}"] = start_client(rig, CHECKOUT, f"new-{role}", role, deployment.api, 0)
        await reach(total * 2 // 3)
        await deployment.stop_server(0, signal.SIGKILL)
        await deployment.start_server(0)
        await reach(total)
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
