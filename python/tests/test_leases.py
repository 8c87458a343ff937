"""Extending, handing over and abandoning leases. A TTL of 300 s outlasts any wait, so a leaked lock fails a test."""

import asyncio
import gc
import itertools
import pickle
import subprocess
import sys
import threading
import types
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from support import LIMIT, collected, eventually, hasten, renewed

import redfence
from redfence._runtime.deadline import Deadline, now


def test_try_acquire_and_locked(rf, key):
    assert not rf.locked(key)
    with rf.lock(key, ttl=300):
        eventually(rf.lock(key).locked)
        assert eventually(lambda: attempt(rf, key)) == [None]
    eventually(lambda: (attempt(rf, key) or [None])[0]).release()


def attempt(rf, key):
    try:
        return [rf.try_acquire(key)]
    except redfence.NoQuorum:
        return None


def test_extend_lengthens_and_never_shortens(rf, key):
    with rf.lock(key, ttl=LIMIT, renew=False) as lease:
        assert lease.extend(300) > LIMIT
        assert lease.extend() > LIMIT
        assert rf.transport.call("POST", f"/v1/leases/{lease.id}/heartbeat").json()["validity_ms"] > LIMIT * 1000
    with pytest.raises(redfence.LeaseLost):
        lease.extend()


def test_a_lease_without_renewal_expires(rf, key):
    assert rf.acquire(key, ttl=1, renew=False).lost(LIMIT) == "expired"


def test_a_long_wait_does_not_delay_the_first_heartbeat():
    assert Deadline(now() - 50, {"elapsed_ms": 50_000, "validity_ms": 9_000}).pause(failed=False) <= 3


def test_a_decorator_locks_functions_and_coroutine_functions(rf, key):
    lock = rf.lock(key, ttl=300)

    def plain(number):
        return eventually(lock.locked) and number

    async def coroutine(number):
        await asyncio.sleep(0)
        return plain(number)

    assert (lock(plain)(1), asyncio.run(lock(coroutine)(2)), lock(plain).__name__) == (1, 2, "plain")
    with pytest.raises(TypeError, match="generator"):
        lock(lambda: (yield))
    with pytest.raises(TypeError, match="without the lock"):
        lock(lambda: coroutine(3))()


@pytest.mark.anyio
async def test_an_early_release_is_quiet(rf, arf, key):
    with rf.lock(key) as lease:
        lease.release()
    async with arf.lock(key) as lease:
        await lease.release()
        assert await arf.memory.write(key, 1) == 1


RESUMES = """
import sys, redfence
rf = redfence.Client(sys.argv[1])
with rf.resume(sys.stdin.read()) as lease:
    rf.memory.write(lease.resource, lease.token, lease=lease)
"""


def test_a_lease_is_handed_to_another_process(rf, key):
    with rf.lock(key, ttl=300) as lease:
        with pytest.raises(TypeError, match="detach"):
            pickle.dumps(lease)
        ticket = lease.detach()
    assert lease.release() == "not_held"
    with pytest.raises(redfence.LeaseLost, match="detached"):
        rf.memory.write(key, 0, lease=lease)
    subprocess.run([sys.executable, "-c", RESUMES, rf.url], input=ticket, text=True, check=True)
    assert rf.memory.get(key) == lease.token
    with pytest.raises(redfence.LeaseLost):
        rf.resume(ticket).acquire()
    with pytest.raises(redfence.Rejected, match="ticket"):
        rf.resume(ticket[:20])


def test_one_thread_extends_all_leases(rf, key):
    before = set(threading.enumerate())
    with rf.lock_in_order([f"{key}/{number}" for number in range(40)], ttl=300) as leases:
        deadlines = {lease: lease._tenure.deadline.until for lease in leases.values()}
        for lease in deadlines:
            hasten(lease)
        eventually(lambda: all(lease._tenure.deadline.until > old for lease, old in deadlines.items()))
        eventually(lambda: len(set(threading.enumerate()) - before) == 1)


def test_a_stuck_heartbeat_delays_no_other(flaky, proxy, key):
    done = threading.Event()
    with flaky.lock(key, ttl=300) as stuck, flaky.lock(f"{key}/other", ttl=300) as other:
        before = stuck._tenure.deadline.until
        proxy.once(stuck.id, lambda forward: done.wait(LIMIT) and b"")
        hasten(stuck)
        eventually(lambda: not proxy.rules)
        renewed(other)
        assert stuck._tenure.deadline.until == before
        done.set()


def test_a_generator_abandoned_in_a_cycle_releases_its_lock(rf, key):
    def stream():
        with rf.lock(key, ttl=300) as lease:
            yield lease

    cycle = [stream()]
    cycle.append(cycle)
    lease = next(cycle[0])
    gc.collect(1)
    del cycle
    assert collected(lease) == "released"


@pytest.mark.parametrize("method", ["heartbeats.Heartbeats._wake", "blocks.OpenBlocks.enter", "blocks.OpenBlocks.exit"])
def test_ctrl_c_during_the_bookkeeping_frees_the_lock(rf, key, monkeypatch, method):
    def interrupt(*arguments):
        monkeypatch.undo()
        raise KeyboardInterrupt

    monkeypatch.setattr(f"redfence._leases.{method}", interrupt)
    lock = rf.lock(key, ttl=300)
    with pytest.raises(KeyboardInterrupt), lock:
        pass
    assert lock.acquire().held


@types.coroutine
def cancelled_at(step, coroutine, answered):
    """Cancels at the given suspension, either at once or when the awaited event has already happened."""
    with suppress(StopIteration):
        awaited = coroutine.send(None)
        for number in itertools.count():
            if number != step or answered:
                yield awaited
            awaited = coroutine.throw(asyncio.CancelledError()) if number == step else coroutine.send(None)


@pytest.mark.anyio
@pytest.mark.parametrize("answered", [False, True])
async def test_cancellation_at_every_await_frees_the_locks(arf, key, answered):
    locks = arf.lock_in_order([key, f"{key}/second"], ttl=300)

    async def work():
        async with locks as leases:
            await arf.memory.update(key, lambda _: "written", lease=leases[key])

    for step in itertools.count():
        try:
            await cancelled_at(step, work(), answered)
            # One request for both locks, a read, a write and two releases.
            assert step >= 5, "a cancellation was swallowed"
            break
        except asyncio.CancelledError:
            async with locks:
                assert await arf.memory.get(f"{key}/absent") is None
    assert not arf.transport.heartbeats.get().tenures


def test_holders_and_waiters_survive_a_server_restart(nodes, tmp_path_factory, key):
    folder = tmp_path_factory.mktemp("restart")
    settings = {"nodes": nodes, "store": f"sqlite:{folder}/memory", "listen": f"unix:{folder}/socket"}
    server = redfence.Server(**settings)
    with redfence.Client(server.url) as rf, ThreadPoolExecutor(1) as thread:
        with rf.lock(key, ttl=300) as lease:
            waiter = thread.submit(rf.acquire, key)
            server._process.kill()
            server.stop()
            hasten(lease)
            server = redfence.Server(**settings)
            renewed(lease)
            rf.memory.write(key, 1, lease=lease)
            assert not waiter.done()
        assert waiter.result().token > lease.token
    server.stop()
