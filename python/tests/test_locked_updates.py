"""A locked update takes two requests: the acquisition also reads, and the write also releases."""

import asyncio
import json
import re
from enum import Enum

import pytest
from proxy import response
from support import eventually
from test_updates import asynchronous, blocking, increment

from redfence._sync.transport import path


@pytest.fixture(params=[blocking, asynchronous])
def update(request):
    return request.param


@pytest.fixture
def requests(flaky, proxy):
    """The method and the kind of each request that `flaky` sends from now on."""
    flaky.memory.get("the first call checks the server's version")
    seen = []

    def record(forward):
        seen.append(re.match(r"\w+ /v1/\w+", forward.__self__.requestline)[0])
        return forward()

    proxy.otherwise = record
    return seen


def test_it_takes_two_requests_and_leaves_the_lock_free(rf, flaky, key, update, requests):
    for count in (1, 2, 3):
        assert update(flaky, key, increment, lock=True) == count
        assert rf.lock(key).try_acquire().release() == "released"
    assert requests == ["POST /v1/leases", "PUT /v1/memory"] * 3


def test_the_client_reads_a_value_that_the_grant_leaves_out(rf, flaky, key, update, requests):
    rf.memory.write(key, "x" * 300_000)
    assert len(update(flaky, key, lambda old: old + "y", lock=True)) == 300_001
    assert requests == ["POST /v1/leases", "GET /v1/memory", "PUT /v1/memory"]


def test_the_client_releases_if_the_server_does_not(rf, flaky, proxy, key, update, requests):
    def ignore_release(forward):
        del forward.__self__.headers["redfence-release"]
        return forward()

    proxy.once("PUT /v1/memory", ignore_release)
    assert update(flaky, key, increment, lock=True) == 1
    assert (requests, rf.locked(key)) == (["POST /v1/leases", "DELETE /v1/leases"], False)


def test_a_resent_write_has_one_effect(rf, flaky, proxy, key, update):
    successors = []
    proxy.lose_response("PUT /v1/memory", lambda: successors.append(rf.lock(key, ttl=300).acquire()))
    assert update(flaky, key, increment, lock=True) == 1
    assert (rf.memory.read(key).version, successors[0].release()) == (1, "released")


def test_a_heartbeat_that_finds_the_lock_released_does_not_hide_the_result(rf, flaky, proxy, key, update):
    def after_a_heartbeat(forward):
        [tenure] = flaky.transport.heartbeats.get().tenures
        answer = forward()
        # After a renewal of the reservation, the update has a further request to make.
        proxy.once("/v1/turns", lambda forward: forward())
        eventually(lambda: tenure.ended() and not proxy.rules)
        return answer

    proxy.once("PUT /v1/memory", after_a_heartbeat)
    assert (update(flaky, key, increment, lock=True), rf.memory.get(key)) == (1, 1)


def test_an_acquisition_that_is_cancelled_during_its_read_frees_the_lock(rf, key):
    async def cancel():
        task = asyncio.create_task(rf.asynchronous.memory.update(key, lambda _: asyncio.Future(), lock=True))
        while not await rf.asynchronous.locked(key):
            pass
        task.cancel()
        await asyncio.wait([task])

    rf.memory.write(key, 0)
    # The server's read waits for this turn.
    rf.transport.call("GET", path("memory", key), headers={"redfence-turn": "other"})
    asyncio.run(cancel())
    # The update's TTL is 10 s.
    assert rf.lock(key, wait=8).acquire().release() == "released"


def test_a_conflict_keeps_the_lock_and_reads_again(rf, flaky, key, update):
    def overtaken_once(old):
        assert rf.locked(key)
        if old is None:
            rf.memory.write(key, 100, lease=())
        return increment(old)

    assert update(flaky, key, overtaken_once, lock=True) == 101


def test_a_repeated_acquisition_still_reads(flaky, proxy, key, update, requests):
    busy = json.dumps({"status": 409, "code": "contended", "detail": "held"}).encode()
    proxy.once("POST /v1/leases", lambda forward: response(409, busy))
    assert update(flaky, key, increment, lock=True) == 1
    assert requests == ["POST /v1/leases", "PUT /v1/memory"]


def test_a_key_that_is_an_enum_is_read_by_its_value(rf, key, update):
    member = Enum("Keys", {"COUNT": key}, type=str).COUNT
    rf.memory.write(key, 5)
    seen = []
    assert update(rf, member, lambda old: seen.append(old) or increment(old), lock=True) == 6
    assert seen == [5]
