"""Three servers behind HAProxy restart in turn, under Python readers, writers and leaders of this build and 0.4.0."""

import asyncio
import json
import signal
import sys
from pathlib import Path

import pytest
from channels import Api
from deployment import LIMIT, deploy
from harness.programs import CHECKOUT
from released import binary, history

import redfence

RESTARTS = 12

# The release of the Python package, its server, and the roles of such clients.
CLIENTS = [
    ("new", "haproxy", ["writer", "writer", "reader", "reader", "leader", "control"]),
    ("old", "haproxy", ["writer", "reader", "leader"]),
    ("old", "old", ["writer", "reader"]),
]


@pytest.mark.long
def test_readers_writers_and_a_leader_outlast_rolling_restarts(tmp_path, pytestconfig):
    release = history.release(CHECKOUT, "0.4.0")
    history.extract(CHECKOUT, release, tmp_path)
    reports = asyncio.run(drill(binary.build(CHECKOUT, release), tmp_path, pytestconfig.option.count))
    for name, report in reports.items():
        print(f"{name}: {len(report['leases'])} leases, {report['losses']} lost")
        assert Path(report["package"]).is_relative_to(tmp_path) == name.startswith("old"), name
        assert report["torn"] == (1 if report["role"] == "control" else 0), name
        assert report["leases"] or report["role"] == "control", name
        assert report["losses"] <= RESTARTS, name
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
        program, clients = [sys.executable, Path(__file__).with_name("drill_client.py")], {}
        for package, server, roles in CLIENTS:
            for role in roles:
                name, path = f"{package}-{role}-{len(clients)}", str(checkouts[package] / "python/src")
                clients[name] = rig.spawn(*program, name, role, servers[server].url, count // 4, PYTHONPATH=path)

        await restart_in_turn(deployment, rf, clients, count)
        rig.write("stop", "")
        for name, client in clients.items():
            assert await asyncio.to_thread(client.wait, LIMIT) == 0, name
        assert (await rf.memory.get("counter"))["count"] == count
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
