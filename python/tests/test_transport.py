"""HTTP as servers and proxies speak it."""

import asyncio
import os
import subprocess
import sys
import threading

import pytest
from support import LIMIT, eventually

import redfence
from redfence._async import queues, transport


def test_an_interim_response_and_a_chunked_body(flaky, proxy):
    head = b'HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nETag: W/"7"\r\nTransfer-Encoding: chunked\r\n\r\n'
    proxy.once("GET /v1/", lambda forward: head + b"2\r\n[1\r\n3\r\n,2]\r\n0\r\n\r\n")
    item = flaky.memory.read("any")
    assert (item.value, item.version) == ([1, 2], 7)


def test_values_larger_than_socket_buffers(rf, key):
    value = bytes(range(256)) * 2048
    asyncio.run(rf.asynchronous.memory.raw.write(key, value))
    with pytest.raises(redfence.Rejected) as refused:
        rf.memory.raw.write(key, bytes(20 << 20))
    assert refused.value.problem["code"] == "too_large"
    assert rf.memory.raw.get(key) == asyncio.run(rf.asynchronous.memory.raw.get(key)) == value


def test_a_silent_server_times_out(flaky, proxy):
    done = threading.Event()
    flaky.memory.get("any")
    for _ in range(2):
        proxy.once("GET", lambda forward: done.wait(LIMIT) and b"")
    with pytest.raises(redfence.Unknown, match="timed out"):
        flaky.transport.call("GET", "/healthz", timeout=0.1)
    with pytest.raises(redfence.Unknown, match="timed out"):
        asyncio.run(flaky.asynchronous.transport.call("GET", "/healthz", timeout=0.1))
    eventually(lambda: not proxy.rules)
    done.set()


@pytest.mark.anyio
async def test_an_event_loop_that_cannot_watch_descriptors(arf, key, monkeypatch):
    def unsupported(*arguments):
        raise NotImplementedError

    monkeypatch.setattr(asyncio.get_running_loop(), "add_reader", unsupported)
    monkeypatch.delattr("select.poll")
    assert await arf.memory.write(key, 1) == 1


@pytest.mark.parametrize("url", ["redis://:secret@localhost", "localhost:7420", "http://localhost:port", "unix:"])
def test_a_wrong_url_is_explained(url):
    with pytest.raises(redfence.Rejected, match="must be http") as error:
        redfence.Client(url)
    assert "secret" not in str(error.value)


SCARCE_DESCRIPTORS = """
import asyncio, contextlib, os, resource, sys, redfence
sys.path.append(sys.argv[2])
from support import renewed
resource.setrlimit(resource.RLIMIT_NOFILE, (80, 80))

async def burst():
    async with redfence.AsyncClient(sys.argv[1]) as rf:
        await asyncio.gather(*(rf.transport.call("GET", "/healthz") for _ in range(200)))
asyncio.run(burst())

rf = redfence.Client(sys.argv[1])
lease = rf.acquire("tests/descriptors", ttl=300)
busy = rf.transport.endpoint.take()
with contextlib.suppress(OSError):
    while True:
        os.dup(1)
renewed(lease)
"""


def test_bursts_are_bounded_and_heartbeats_need_no_free_descriptor(rf):
    subprocess.run([sys.executable, "-c", SCARCE_DESCRIPTORS, rf.url, os.path.dirname(__file__)], check=True)


@pytest.mark.anyio
async def test_pending_acquires_are_bounded_and_delay_no_other_lock(arf, key, monkeypatch):
    requests, counts, complete = set(), [], transport.complete

    async def counting(exchange):
        requests.add(exchange)
        counts.append(len(requests))
        try:
            await complete(exchange)
        finally:
            requests.remove(exchange)

    async def visit(name):
        async with arf.lock(name, ttl=300, wait=None) as lease:
            return name, lease.token

    monkeypatch.setattr(transport, "complete", counting)
    for limit in ("MAX_REQUESTS_PER_LANE", "MAX_WAITERS", "MAX_WAITERS_PER_LOCK"):
        monkeypatch.setattr(queues, limit, 1)
    names = [f"{key}/{number}" for number in range(4)]
    async with arf.lock_in_order(names, ttl=300):
        waiters = [asyncio.create_task(visit(name)) for name in names * 3]
        await asyncio.wait_for(visit(f"{key}/free"), LIMIT)
        with pytest.raises(redfence.Busy):
            await arf.acquire(names[0], wait=0.01)
        waiters.pop(4).cancel()
    assert len(set(await asyncio.wait_for(asyncio.gather(*waiters), LIMIT))) == 11
    assert max(counts) <= 3, "one waiter, one poll and one release"
