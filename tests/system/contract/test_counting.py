"""Three processes, each with its own server and another protected style, count to 3 x 1000 on one key.

They work in rounds, so that all three compete until the end, and every partition meets a writer at work.
"""

import asyncio
import json
import sys
from collections import Counter
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from channels import Api, Program
from deployment import LIMIT, deploy

STYLES = ["update", "version", "lease"]
ROUNDS = 20
PER_ROUND = 50

# Each is a method of `Team` and its argument.
OF_NODES = [(partition, node) for node in range(3) for partition in ("without_one_node", "without_a_quorum")]
OF_STORE = [(partition, style) for style in STYLES for partition in ("without_the_store", "with_a_lost_reply")]
PARTITIONS = {"sqlite": OF_NODES, "redis": OF_NODES + OF_STORE, "postgres": OF_NODES + OF_STORE}


@pytest.mark.long
@pytest.mark.parametrize("faults", ["none", "partitions"])
@pytest.mark.parametrize("store", PARTITIONS)
def test_three_styles_count_to_3000(store, faults):
    partitions = PARTITIONS[store] if faults == "partitions" else []
    entry, totals = asyncio.run(count(store, partitions))
    print(f"{len(partitions)} partitions: {totals}")
    assert [totals[style]["acknowledged"] for style in STYLES] == [1000] * 3
    assert entry == {"count": 3000, "writes": 3000}
    for style in STYLES:
        assert totals[style]["refused"] > 0, style
        if ("with_a_lost_reply", style) in partitions:
            assert totals[style]["found_applied"] > 0, style
        assert totals[style]["failed"] >= sum(stops(style, *partition) for partition in partitions), style


@pytest.mark.long
@pytest.mark.parametrize("store", PARTITIONS)
def test_the_guides_retry_of_a_locked_block_counts_to_3000(store):
    followers = ["version", "lease"]
    # With an idempotency key, an update's write first has to learn its receipt's version, so it needs the replies.
    impossible = [("with_a_lost_reply", style) for style in followers]
    partitions = [partition for partition in PARTITIONS[store] if partition not in impossible]
    entry, totals = asyncio.run(count(store, partitions, followers))
    print(f"{len(partitions)} partitions: {totals}")
    assert entry == {"count": 3000, "writes": 3000}
    assert totals["lease"]["failed"] > 0


def stops(style, partition, target):
    """Whether this partition must make a call in this style fail."""
    return style == ("lease" if partition == "without_a_quorum" else target)


async def count(store, partitions, following_the_guide=()):
    """The processes of the styles in `following_the_guide` run the guide's example instead."""
    async with deploy("redis", store=store) as deployment:
        (await deployment.witness.call("PUT /v1/memory/counter", "0")).ok()
        team = Team(deployment)
        for style in STYLES:
            await team.add(style, "guide" if style in following_the_guide else style)
        for name, *arguments in partitions + [("undisturbed",)] * (ROUNDS - len(partitions)):
            print(name, *arguments)
            await asyncio.wait_for(getattr(team, name)(*arguments), LIMIT)
        entry = await read_counter(deployment)
        totals = {style: client.totals for style, client in team.clients.items()}
        return {"count": int(entry["text"]), "writes": entry["version"] - 1}, totals


async def read_counter(deployment, store=None):
    code, output = await deployment.memory("get", "counter", store=store)
    assert code == 0, output
    return json.loads(output)


class Client:
    """A process of counting_client.py."""

    def __init__(self, program):
        self.program = program
        self.events = {"paused": asyncio.Event(), "failed": asyncio.Event()}
        self.totals = Counter()

    async def increment(self, pause_at=None):
        totals = await self.program.call("increment", self._note, count=PER_ROUND, pause_at=pause_at)
        self.totals = Counter(totals)

    async def resume(self):
        for event in self.events.values():
            event.clear()
        await self.program.call("resume")

    async def has(self, event):
        await self.events[event].wait()

    def _note(self, event):
        self.events[event].set()


class Team:
    """Each kind of round makes `PER_ROUND` increments in each style. A partition lasts until it has had an effect."""

    def __init__(self, deployment):
        self.deployment = deployment
        self.clients = {}

    async def add(self, style, runs):
        api = Api(self.deployment.rig.port())
        await self.deployment.serve(api)
        starting = Program.start(sys.executable, Path(__file__).with_name("counting_client.py"), runs, api.url)
        program = await self.deployment.stack.enter_async_context(starting)
        # After a failure it may be retrying, and would never see the end of its input.
        self.deployment.stack.callback(program.kill)
        self.clients[style] = Client(program)

    async def undisturbed(self):
        await asyncio.gather(*(client.increment() for client in self.clients.values()))

    async def without_one_node(self, node):
        async with self._pausing("lease") as client:
            await self.deployment.cut_nodes(node)
            await client.resume()
        await self.deployment.end_outage()

    async def without_a_quorum(self, node):
        async with self._pausing("lease") as client:
            await self.deployment.cut_nodes(node, (node + 1) % 3)
            await client.resume()
            await client.has("failed")
            await self.deployment.end_outage()

    async def without_the_store(self, style):
        async with self._pausing(style) as client:
            await self.deployment.cut_store()
            await client.resume()
            await client.has("failed")
            await self.deployment.end_outage()

    async def with_a_lost_reply(self, style):
        """The others wait until the write is applied, because they would make the store refuse it."""
        client = self.clients[style]
        direct_store = await self.deployment.store_host.call("direct-store")
        before = await read_counter(self.deployment, direct_store)
        async with asyncio.TaskGroup() as group:
            group.create_task(client.increment(pause_at=0))
            await client.has("paused")
            await self.deployment.drop_store_replies()
            await client.resume()
            while await read_counter(self.deployment, direct_store) == before:
                await asyncio.sleep(0.05)
            await self.deployment.cut_store()
            await client.has("failed")
            for other in self._others(client):
                group.create_task(other.increment())
            await self.deployment.end_outage()

    @asynccontextmanager
    async def _pausing(self, style):
        """Runs a round, and enters the block when this style's client is between a read and its write."""
        client = self.clients[style]
        async with asyncio.TaskGroup() as group:
            group.create_task(client.increment(pause_at=2))
            for other in self._others(client):
                group.create_task(other.increment())
            await client.has("paused")
            yield client

    def _others(self, client):
        return [other for other in self.clients.values() if other is not client]
