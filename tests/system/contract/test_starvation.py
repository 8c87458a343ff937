"""Updates of several keys, and a leader's update, end beside agents that never stop making locked updates."""

import asyncio
from collections import Counter

import pytest
import redis
from channels import Api
from deployment import LIMIT, deploy
from harness.servers import Node

import redfence

KEYS = ["plan", "notes", "todo"]
STORES = ["redis", *(pytest.param(store, marks=pytest.mark.long) for store in ("sqlite", "postgres"))]


@pytest.mark.parametrize("store", STORES)
def test_each_update_ends_within_five_runs_beside_six_agents(store):
    asyncio.run(check(store))


async def check(store):
    async with deploy("redis", store=store) as deployment:
        second = Api(deployment.rig.port())
        await deployment.serve(second)
        urls = [deployment.api.url, second.url]
        clients = [await deployment.stack.enter_async_context(redfence.AsyncClient(urls[n % 2])) for n in range(9)]
        added = Counter()
        runs = Counter()
        stop = asyncio.Event()

        def adding(name, amount, seconds=0):
            async def add(count):
                runs[name] += 1
                await asyncio.sleep(seconds)
                return (count or 0) + amount

            return add

        async def agent(rf, key, delay):
            await asyncio.sleep(delay)
            while not stop.is_set():
                await rf.memory.update(key, adding("agents", 1, 2), lock=True, wait=None)
                added[key] += 1

        async def transfer(rf):
            def move(old):
                runs["transfer"] += 1
                return {key: old[key] + amount for key, amount in zip(KEYS, [-200, 100, 100], strict=True)}

            await rf.memory.update_all(KEYS, move)

        async def task(rf):
            await rf.tasks("jobs").add("job", b"")
            claim = await rf.tasks("jobs").claim("worker", lease=LIMIT)
            await claim.complete(updates={key: adding(f"result of {key}", 1000) for key in KEYS})

        async def leader(rf):
            async with rf.election("leader").campaign("me") as term:
                await rf.memory.update("notes", adding("leader", 10_000, 2), lease=term)

        async with asyncio.timeout(LIMIT), asyncio.TaskGroup() as agents:
            for number, rf in enumerate(clients[:6]):
                agents.create_task(agent(rf, KEYS[number // 2], 0.3 * number))
            while len(added) < len(KEYS):
                await asyncio.sleep(0.1)
            await asyncio.gather(transfer(clients[6]), task(clients[7]), leader(clients[8]))
            stop.set()

        del runs["agents"]
        print(runs)
        assert max(runs.values()) <= 5
        others = {"plan": 800, "notes": 11_100, "todo": 1100}
        for key in KEYS:
            assert await clients[0].memory.get(key) == others[key] + added[key], key


@pytest.mark.parametrize("count", [150, pytest.param(1000, marks=pytest.mark.long)])
def test_the_commands_of_a_write_after_a_conflict_do_not_grow_with_the_square_of_its_keys(stack, count):
    store = Node(stack)
    server = redfence.Server(store=store.url)
    stack.callback(server.stop)
    rf = stack.enter_context(redfence.Client(server.url))
    statistics = stack.enter_context(redis.Redis(port=store.port))

    def commands_of_write(name, conflicts):
        keys = [f"{name}/{number}" for number in range(count)]
        marks = []

        def add_one(old):
            if len(marks) < conflicts:
                rf.memory.write(keys[0], 5)
            marks.append(statistics.info("stats")["total_commands_processed"])
            return {key: (value or 0) + 1 for key, value in old.items()}

        rf.memory.update_all(keys, add_one)
        assert len(marks) == conflicts + 1
        return statistics.info("stats")["total_commands_processed"] - marks[-1]

    assert commands_of_write("conflict", 1) <= 5 * commands_of_write("alone", 0)
