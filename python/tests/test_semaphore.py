"""Semaphores, and the order of waiters."""

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

import pytest
from support import eventually, waiters

import redfence
from redfence._leases import grant

WORKER = """
import sys, time, redfence
rf, name = redfence.Client(sys.argv[1]), sys.argv[2]
def enter(counts):
    inside, most = counts or (0, 0)
    return inside + 1, max(most, inside + 1)
for _ in range(5):
    with rf.semaphore(name, 2):
        rf.memory.update(name, enter)
        # The first holder stays until a second one has joined it.
        while rf.memory.get(name)[1] < 2:
            time.sleep(0.01)
        rf.memory.update(name, lambda counts: (counts[0] - 1, counts[1]))
"""


def test_each_permit_is_a_lease_of_its_own(rf, key):
    semaphore = rf.semaphore(key, 2, wait=0)
    with semaphore as first:
        assert not semaphore.locked()
        with semaphore as second:
            assert [(lease.permit, lease.resource) for lease in (first, second)] == [
                (0, f"{key}/permit-0"),
                (1, f"{key}/permit-1"),
            ]
            assert semaphore.locked() and semaphore.try_acquire() is None
            assert second.extend(30) > 10
            with pytest.raises(redfence.PermitsMismatch, match="2 permits"):
                rf.semaphore(key, 3).acquire()
        with rf.resume(semaphore.acquire().detach()) as third:
            assert third.permit == 1 and third.token > second.token
    with rf.lock(key) as lease:
        assert lease.permit is None


@pytest.mark.parametrize("permits", [0, -1, 1025, 1.5, "2", None, True])
def test_a_wrong_number_of_permits_is_rejected(rf, key, permits):
    with pytest.raises(redfence.Rejected, match="permits"):
        rf.semaphore(key, permits).acquire()


def test_processes_never_exceed_the_permits(rf, key):
    workers = [subprocess.Popen([sys.executable, "-c", WORKER, rf.url, key]) for _ in range(5)]
    assert [worker.wait(120) for worker in workers] == [0] * 5
    assert rf.memory.get(key) == [0, 2]


@pytest.mark.anyio
async def test_a_decorated_coroutine_runs_at_most_that_often_at_once(arf, key):
    inside, full, counts = set(), asyncio.Event(), []

    @arf.semaphore(key, 3)
    async def call(number):
        inside.add(number)
        counts.append(len(inside))
        if len(inside) == 3:
            full.set()
        await full.wait()
        inside.remove(number)

    await asyncio.wait_for(asyncio.gather(*map(call, range(40))), 120)
    assert len(counts) == 40 and max(counts) == 3


def test_a_wait_of_many_requests_keeps_its_place(rf, nodes, key, monkeypatch):
    monkeypatch.setattr(grant, "LONGEST_WAIT", 0.6)
    requests, request = [], grant.Wanted.request
    monkeypatch.setattr(grant.Wanted, "request", lambda self, *args: requests.append(1) or request(self, *args))

    def take_turn():
        with rf.lock(key, wait=None, note="first") as lease:
            return lease.token

    command = [redfence.server.binary(), "run", key, "--nodes", nodes, "--label=second", "-c", "echo $REDFENCE_TOKEN"]
    with ThreadPoolExecutor() as pool:
        with rf.lock(key):
            first = pool.submit(take_turn)
            eventually(lambda: waiters(rf, key) == ["test: first"])
            second = pool.submit(subprocess.check_output, command)
            eventually(lambda: len(waiters(rf, key)) == 2)
            sent = len(requests)
            eventually(lambda: len(requests) >= sent + 2)
            assert waiters(rf, key) == ["test: first", "second"]
        assert first.result(60) < int(second.result(60))


@pytest.mark.anyio
async def test_crowds_on_other_locks_leave_a_place_for_a_first_waiter(arf, key):
    names = [f"{key}/{number}" for number in range(6)]

    async def listed(name):
        while not (await arf.transport.call("GET", f"/v1/locks/{quote(name, '')}")).json()["waiters"]:
            await asyncio.sleep(0.02)

    async def visit(name):
        async with arf.lock(name, wait=None):
            return name

    async with arf.lock_in_order(names, ttl=300):
        waiters = [asyncio.create_task(visit(name)) for name in names[:5] * 20]
        await asyncio.wait_for(listed(names[4]), 60)
        waiters.append(asyncio.create_task(visit(names[5])))
        await asyncio.wait_for(listed(names[5]), 60)
    assert len(await asyncio.wait_for(asyncio.gather(*waiters), 120)) == 101
