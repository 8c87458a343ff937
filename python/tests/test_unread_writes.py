"""In a block, the write of an unread key replaces only a version that existed while the block's locks were held."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from support import done, elsewhere, entered

import redfence
from redfence._sync import guards
from redfence._sync.transport import path

pytestmark = pytest.mark.anyio

WRITES = {
    "write": lambda memory, key: memory.write(key, "late"),
    "entry": lambda memory, key: memory.write(key, "late", ttl=3600),
    "remove": lambda memory, key: memory.remove(key),
}


def break_unnoticed(lease):
    lease._client.blocking.transport.call("DELETE", f"/v1/leases/{lease.id}")


@pytest.fixture(scope="module")
def other_server():
    with redfence.local(use_environment=False) as client:
        yield client


@pytest.mark.parametrize("way", WRITES)
@pytest.mark.parametrize("broken", ["outer", "inner"])
async def test_a_write_that_arrives_after_the_successors_is_refused(either, proxy, rf, key, way, broken):
    def overtake(forward):
        break_unnoticed(leases[broken])
        rf.memory.write(key, "successor")
        return forward()

    with pytest.raises(redfence.LeaseLost, match=f"{broken}' .* lost"):
        async with entered(either.lock(f"{key}/outer", ttl=300)) as outer:
            with suppress(redfence.LeaseLost):
                async with entered(either.lock(f"{key}/inner", ttl=300)) as inner:
                    leases = {"outer": outer, "inner": inner}
                    proxy.once(f"{'DELETE' if way == 'remove' else 'PUT'} /v1/", overtake)
                    await done(WRITES[way](either.memory, key))
            leases[broken].check()
    assert rf.memory.get(key) == "successor"


def test_contended_writes_take_one_request_each(flaky, proxy, key):
    def count(forward):
        response = forward()
        statuses.append(response.split()[1])
        return response

    def report(number):
        with flaky.lock(f"{key}/{number}"):
            for _ in range(10):
                flaky.memory.write(key, number)

    statuses = []
    for _ in range(40):
        proxy.once("PUT /v1/memory/", count)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(report, range(4)))
    assert (statuses, flaky.memory.read(key).version) == ([b"200"] * 40, 40)


def test_it_leaves_no_mark_that_would_refuse_the_holder_of_the_keys_lock(rf, key):
    def report():
        with rf.lock(f"{key}/other"):
            rf.memory.write(key, "status")

    with rf.lock(key):
        elsewhere(report)
        assert rf.memory.write(key, "holder") == 2


async def test_a_write_goes_on_if_its_block_ends_meanwhile(flaky, proxy, rf, key):
    def after_the_block(forward):
        loop.call_soon_threadsafe(is_sent.set)
        asyncio.run_coroutine_threadsafe(has_ended.wait(), loop).result()
        return forward()

    loop = asyncio.get_running_loop()
    is_sent = asyncio.Event()
    has_ended = asyncio.Event()
    proxy.once("PUT /v1/memory/", after_the_block)
    async with flaky.asynchronous.lock(f"{key}/guard"):
        writing = asyncio.create_task(flaky.asynchronous.memory.write(key, "status"))
        await is_sent.wait()
    has_ended.set()
    assert await writing == 1


@pytest.mark.parametrize("form", ["blocking", "asynchronous"])
async def test_the_client_checks_a_lock_of_another_server(rf, other_server, key, form):
    memory = getattr(rf, form).memory
    with suppress(redfence.LeaseLost), other_server.lock(key, ttl=300) as lease:
        assert [await done(memory.write(key, "status")) for _ in range(2)] == [1, 2]
        break_unnoticed(lease)
        elsewhere(rf.memory.write, key, "successor")
        await done(memory.write(key, "late"))
    assert rf.memory.get(key) == "successor"


def test_the_clients_checks_end_if_a_rival_always_comes_first(flaky, proxy, rf, other_server, key, monkeypatch):
    def overtake(forward):
        rf.memory.write(key, "rival")
        return forward()

    monkeypatch.setattr(guards, "RETRY_FOR", 0.05)
    with other_server.lock(key), pytest.raises(redfence.Conflict, match="other writers changed it each time"):
        proxy.otherwise = overtake
        flaky.memory.write(key, "status")
    assert rf.memory.get(key) == "rival"


def test_the_client_checks_a_write_lock_that_another_process_of_the_server_has_granted(flaky, proxy, other_server, key):
    """The proxy is a load balancer. It sends only the outer lock's requests to the other process."""
    own_process = proxy.upstream

    def at_other_process(forward):
        proxy.upstream = other_server.url.removeprefix("unix:")
        response = forward()
        proxy.upstream = own_process
        return response

    proxy.once("POST /v1/leases", at_other_process)
    with flaky.write_lock(f"{key}/outer", ttl=300) as outer, flaky.write_lock(f"{key}/inner", ttl=300):
        proxy.once(f"POST {outer._tenure.path}/heartbeat", at_other_process)
        proxy.once(f"DELETE {outer._tenure.path}", at_other_process)
        assert [flaky.memory.write(key, "status") for _ in range(2)] == [1, 2]


def test_the_clock_checks_the_locks_that_a_request_has_no_room_for(flaky, proxy, rf, key):
    def pause(forward):
        list(leases.values())[-1]._tenure.deadline.until = 0
        rf.memory.write(key, "successor")
        return forward()

    names = [f"{key}/{number:02}" for number in range(guards.MAX_GUARDS + 1)]
    with suppress(redfence.LeaseLost), flaky.lock_in_order(names, ttl=300) as leases:
        assert [flaky.memory.write(key, "status") for _ in range(2)] == [1, 2]
        proxy.once("PUT /v1/memory/", pause)
        flaky.memory.write(key, "late")
    assert rf.memory.get(key) == "successor"


@pytest.mark.parametrize("is_local", [True, False])
def test_a_read_that_only_the_server_has_recorded_refuses_the_write_at_once(rf, other_server, key, is_local):
    queue = rf.tasks(key)
    queue.add("task")
    claim = queue.claim("worker")
    rf.memory.write(key, 1, lease=())
    rf.transport.call("GET", path("memory", key), headers=claim._header())
    elsewhere(rf.memory.write, key, 100)
    with (rf if is_local else other_server).lock(f"{key}/guard"), pytest.raises(redfence.Fenced, match="has changed"):
        rf.memory.write(key, 2, lease=claim)
    claim.complete()
    assert rf.memory.get(key) == 100
