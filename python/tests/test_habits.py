"""What users of redis-py, pottery and filelock write from habit works, or fails before it acquires anything."""

import asyncio
import copy
import math
import pickle
from pathlib import Path

import pytest
import redis
from harness.servers import Backend, Node
from support import LIMIT, done, elsewhere, entered, lose

import redfence


@pytest.mark.anyio
async def test_a_lock_object_releases_only_the_lease_of_its_caller(either, rf, key):
    lock = either.lock(key)
    await done(lock.acquire())
    with pytest.raises(redfence.Rejected, match="lease.release"):
        elsewhere(lock.release)
    with pytest.raises(redfence.Rejected):
        either.lock(key).release()
    assert rf.locked(key)
    await done(lock.release())
    assert not rf.locked(key)
    with pytest.raises(redfence.Rejected):
        lock.release()
    async with entered(lock):
        await done(lock.release())
        assert not rf.locked(key)


def test_the_release_of_a_lost_lease_raises_and_spares_its_successor(rf, key):
    lock = rf.lock(key)
    lose(lock.acquire())
    successor = elsewhere(lock.acquire)
    with pytest.raises(redfence.LeaseLost):
        lock.release()
    assert successor.release() == "released"


@pytest.mark.anyio
async def test_a_task_releases_the_permits_that_it_has_acquired_through_other_tasks(arf, key):
    semaphore = arf.semaphore(key, 2)
    first, second = await asyncio.gather(semaphore.acquire(), semaphore.try_acquire())
    await asyncio.shield(semaphore.release())
    assert [first.held, second.held].count(True) == 1
    await semaphore.release()
    assert not (first.held or second.held)


@pytest.mark.anyio
async def test_a_lease_is_a_block(either, rf, key):
    async with entered(either.acquire(key)) as lease:
        with pytest.raises(redfence.Rejected, match="in a block already"):
            async with entered(lease):
                pass
        assert rf.locked(key)
    assert not rf.locked(key)
    async with entered(either.lock(key).acquire()):
        assert rf.locked(key)
    async with entered(await done(either.try_acquire(key))):
        assert rf.locked(key)
    assert not rf.locked(key)


def test_the_block_of_a_lost_lease_stops_writes_and_then_ends(rf, key):
    with pytest.raises(redfence.LeaseLost, match="before the work ended"), rf.acquire(key) as lease:
        lose(lease)
        with pytest.raises(redfence.LeaseLost):
            rf.memory.write(key, "late")
    rf.memory.get(key)
    elsewhere(rf.memory.write, key, 1)
    assert rf.memory.write(key, 2) == 2


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("call", "error", "advice"),
    [
        (lambda rf, key: rf.lock(key, timeout=5), TypeError, "redis-py's timeout is ttl"),
        (lambda rf, key: rf.lock(key, 5), TypeError, "wait="),
        (lambda rf, key: rf.acquire(key, blocking_timeout=5), TypeError, "it is called wait"),
        (lambda rf, key: rf.lock(key).acquire(blocking=False), TypeError, "try_acquire"),
        (lambda rf, key: rf.lock(key).acquire(False), TypeError, "try_acquire"),
        (lambda rf, key: rf.semaphore(key, 1, timeout=5), TypeError, "wait="),
        (lambda rf, key: rf.acquire(key, wait=-1), redfence.Rejected, "None for no limit"),
        (lambda rf, key: rf.lock_in_order([key], wait=math.nan), redfence.Rejected, "None for no limit"),
        (lambda rf, key: rf.memory.update(key, str, wait=-1), redfence.Rejected, "None for no limit"),
        (lambda rf, key: rf.tasks(key).claim("me", wait=-1), redfence.Rejected, "None for no limit"),
        (lambda rf, key: rf.acquire(42), TypeError, "must be a str"),
        (lambda rf, key: rf.lock_in_order([key, Path(key)]), TypeError, "must be a str"),
        (lambda rf, key: rf.memory.get(42), TypeError, "must be a str"),
    ],
)
async def test_a_foreign_argument_is_explained(either, rf, key, call, error, advice):
    with pytest.raises(error, match=advice):
        await done(call(either, key))
    assert not rf.locked(key)


@pytest.mark.anyio
@pytest.mark.parametrize("holder", ["block", "update"])
async def test_a_blocking_call_does_not_wait_for_a_task_of_its_own_loop(arf, rf, key, holder):
    is_held = asyncio.Event()
    may_end = asyncio.Event()

    async def work(_=None):
        is_held.set()
        await may_end.wait()
        return 1

    locked = arf.lock(key)(work)() if holder == "block" else arf.memory.update(key, work, lock=True)
    holding = asyncio.create_task(locked)
    await is_held.wait()
    calls = [lambda: rf.acquire(key, wait=None), lambda: rf.memory.update(key, str, lock=True, wait=None)]
    if holder == "update":
        calls.append(lambda: rf.memory.update(key, str))
    for call in calls:
        with pytest.raises(redfence.AlreadyHeld, match="rf.asynchronous"):
            call()
    assert rf.try_acquire(key) is None
    waiting = asyncio.create_task(asyncio.to_thread(lambda: rf.acquire(key, wait=LIMIT).release()))
    may_end.set()
    assert await asyncio.gather(holding, waiting) == [1, "released"]


@pytest.mark.anyio
async def test_a_returned_generator_is_refused(rf, key):
    async def rows():
        yield 1

    async def returns_rows():
        return rows()

    for function in (lambda: (row for row in [1]), lambda: rows(), returns_rows):
        with pytest.raises(TypeError, match="generator would run without the lock"):
            await done(rf.lock(key)(function)())


def test_a_copy_is_the_same_client_and_none_is_pickled(rf, key):
    assert copy.copy(rf) is rf and copy.deepcopy({"client": rf})["client"] is rf
    copy.deepcopy(rf.memory).write(key, 1)
    for value in (rf, rf.asynchronous, rf.memory, rf.tasks(key)):
        with pytest.raises(TypeError, match="redfence.shared"):
            pickle.dumps(value)


@pytest.mark.filterwarnings("ignore::redfence.SharingWarning")
@pytest.mark.parametrize(
    "options",
    [
        {"store": "mysql://127.0.0.1:0/app"},
        {"nodes": redis.Redis(port=0)},
        {"nodes": "mysql://127.0.0.1:0/app", "store": "in-process"},
        {"nodes": "postgresql://127.0.0.1:port/app"},
    ],
)
def test_a_url_that_can_never_work_is_rejected(tmp_path, options):
    with pytest.raises(redfence.Rejected):
        redfence.shared(directory=tmp_path, **options)
    with pytest.raises(redfence.Rejected):
        redfence.local(**options)


def test_nodes_take_the_url_of_sqlalchemy(stack, tmp_path):
    url = "postgresql+psycopg://" + Backend(stack, "postgres").url.partition("://")[2]
    with redfence.shared(directory=tmp_path, nodes=url) as first, redfence.local(nodes=url, store=url) as second:
        with first.lock("a"):
            first.memory.write("a", 1)
            assert second.try_acquire("a") is None
        assert second.memory.get("a") == 1


def test_a_lock_of_redis_py_without_a_timeout_keeps_its_name(stack):
    node = Node(stack)
    with redfence.local(nodes=node.url, store="in-process") as rf, redis.Redis.from_url(node.url) as old:
        with old.lock("invoices"), pytest.raises(redfence.Rejected, match="another library may hold it") as refusal:
            rf.acquire("invoices")
        assert "name" not in str(refusal.value)
        assert rf.acquire("invoices").release() == "released"
