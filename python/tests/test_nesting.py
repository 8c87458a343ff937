"""A caller that holds a lock is told so, and all other callers wait as before."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
from support import LIMIT, eventually, waiters

import redfence

HOUR = 3600

# Each pair takes a client and a name.
PAIRS = {
    "lock": (lambda rf, key: rf.lock(key), lambda rf, key: rf.lock(key, wait=HOUR)),
    "permit": (lambda rf, key: rf.semaphore(key, 1), lambda rf, key: rf.semaphore(key, 1, wait=HOUR)),
    "a set": (lambda rf, key: rf.lock(key + "2"), lambda rf, key: rf.lock_in_order([key, key + "2"], wait=HOUR)),
    "upgrade": (lambda rf, key: rf.read_lock(key), lambda rf, key: rf.write_lock(key, wait=None)),
    "read in write": (lambda rf, key: rf.write_lock(key), lambda rf, key: rf.read_lock(key, wait=HOUR)),
    "campaign": (lambda rf, key: rf.election(key).campaign(), lambda rf, key: rf.election(key).campaign()),
}


@pytest.mark.parametrize("pair", PAIRS)
def test_a_nested_block_is_refused_at_once(rf, key, pair):
    outer, inner = PAIRS[pair]
    with outer(rf, key), pytest.raises(redfence.AlreadyHeld, match="already holds"), inner(rf, key):
        pass

    async def nest(arf):
        async with outer(arf, key), inner(arf, key):
            pass

    with pytest.raises(redfence.AlreadyHeld):
        asyncio.run(asyncio.wait_for(nest(rf.asynchronous), LIMIT))


def test_nesting_is_seen_through_decorators_variables_and_wrappers(rf, key):
    lock = rf.lock(key, wait=HOUR)

    @lock
    def recurse():
        recurse()

    @contextmanager
    def wrapped():
        with lock:
            yield

    with pytest.raises(redfence.AlreadyHeld):
        recurse()
    with pytest.raises(redfence.AlreadyHeld), wrapped(), wrapped():
        pass
    with lock as lease:
        rf.memory.write(key, 1, lease=lease)
        with pytest.raises(redfence.AlreadyHeld), lock:
            pass

    async def nest(arf):
        async with arf.lock(key) as lease, arf.lock(key, wait=HOUR):
            return lease

    with pytest.raises(redfence.AlreadyHeld):
        asyncio.run(asyncio.wait_for(nest(rf.asynchronous), LIMIT))


def test_a_nested_block_is_refused_whoever_else_refers_to_the_outer_lease(rf, key):
    shared = []
    with ExitStack() as stack:
        shared.append(stack.enter_context(rf.lock(key)))
        with pytest.raises(redfence.AlreadyHeld):
            rf.acquire(key, wait=HOUR)
    with rf.lock(key) as lease, pytest.raises(redfence.AlreadyHeld):
        shared.append(lease)
        rf.acquire(key, wait=None)
    with rf.lock_in_order([key, key + "2"]), pytest.raises(redfence.AlreadyHeld):
        rf.acquire(key + "2", wait=HOUR)


@pytest.mark.parametrize("terms", [{"renew": False}, {"max_hold": HOUR}])
def test_a_nested_block_waits_for_an_outer_lease_that_ends_by_itself(rf, key, terms):
    with ThreadPoolExecutor(1) as thread, rf.lock(key, ttl=60, **terms) as outer:
        thread.submit(lambda: eventually(lambda: waiters(rf, key)) and outer.release())
        with rf.lock(key) as inner:
            assert inner.token > outer.token


def test_a_nested_try_is_still_busy(rf, key):
    with rf.lock(key, note="outer"):
        assert rf.try_acquire(key) is None
        with pytest.raises(redfence.Busy) as busy:
            rf.acquire(key, wait=0)
    assert busy.value.holder == "test: outer"


def test_a_lease_without_a_block_is_waited_for_and_named_after_the_wait(rf, key):
    lease = rf.acquire(key)
    with pytest.raises(redfence.AlreadyHeld):
        rf.acquire(key, wait=1)
    with ThreadPoolExecutor(1) as thread:
        thread.submit(lambda: eventually(lambda: waiters(rf, key)) and lease.release())
        with rf.lock(key) as second:
            assert second.token > lease.token


def test_a_pool_thread_that_entered_a_block_for_one_job_waits_in_the_next(rf, key):
    first, second = rf.lock(key), rf.lock(key)

    def worker_loop():
        for job in (first.__enter__, second.__enter__):
            lease = job()
        return lease

    with ThreadPoolExecutor(1) as thread:
        entered = thread.submit(worker_loop)
        eventually(lambda: entered.done() or waiters(rf, key))
        first.__exit__(None, None, None)
        assert entered.result(LIMIT).held
        second.__exit__(None, None, None)


@pytest.mark.anyio
async def test_other_threads_and_tasks_of_the_client_wait(arf, key):
    async def task():
        async with arf.lock(key) as lease:
            return lease.token

    def thread():
        with arf.blocking.lock(key) as lease:
            return lease.token

    for other in (task, lambda: asyncio.to_thread(thread)):
        async with arf.lock(key) as lease:
            waiter = asyncio.create_task(other())
            await asyncio.to_thread(eventually, lambda: waiters(arf, key))
        assert await waiter > lease.token


def test_an_outer_lease_that_was_lost_without_notice_is_no_obstacle(rf, key):
    with pytest.raises(redfence.LeaseLost), rf.lock(key, ttl=300) as outer:
        rf.transport.call("DELETE", f"/v1/leases/{outer.id}")
        with rf.lock(key) as inner:
            assert inner.token > outer.token
