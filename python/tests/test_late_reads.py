"""A holder's read gets no reply, and reaches the store after another writer's change."""

import pytest
from support import done, entered

import redfence
from redfence._sync.transport import path


def delay_next_read(proxy):
    """Breaks the connection of the next read. Returns a list that receives the function that delivers it."""
    held = []
    proxy.once("GET /v1/memory/", lambda forward: held.append(forward) or b"")
    return held


@pytest.mark.anyio
@pytest.mark.parametrize("way", ["write", "remove", "result"])
async def test_a_late_read_does_not_hide_an_update(either, proxy, rf, key, way):
    rf.tasks(key).add("t")
    claim = await done(either.tasks(key).claim("w"))
    async with entered(either.lock(key)) as lease:
        held = delay_next_read(proxy)
        assert (await done(either.memory.read(key, lease=lease))).value is None
        rf.memory.update(key, lambda _: "other")
        assert b"other" in held[0]()
        writes = {
            "write": lambda: either.memory.write(key, "own", lease=lease),
            "remove": lambda: either.memory.remove(key, lease=lease),
            "result": lambda: claim.complete({key: "own"}, lease=lease),
        }
        with pytest.raises(redfence.Fenced, match="update") as refused:
            await done(writes[way]())
    assert (refused.value.reason, rf.memory.get(key)) == ("changed", "other")


def test_a_holder_writes_as_usual_after_an_unanswered_read(flaky, proxy, rf, key):
    rf.memory.write(key, 0, ttl=3600)
    with flaky.lock(key) as lease:
        delay_next_read(proxy)
        flaky.memory.read(key, lease=lease)
        version = flaky.memory.write(key, 1, lease=lease, idempotency_key=key)
        assert flaky.memory.write(key, 1, lease=lease, idempotency_key=key) == version
        assert rf.transport.call("GET", path("entries", key)).json()["ttl_ms"] > 0
        flaky.memory.write(key, 2, lease=lease)
        rf.memory.update(key, lambda n: n + 1)
        flaky.memory.write(key, flaky.memory.read(key, lease=lease).value + 1, lease=lease)
    assert rf.memory.get(key) == 4


def test_a_ticket_carries_the_doubt(flaky, proxy, rf, key):
    lease = flaky.acquire(key)
    held = delay_next_read(proxy)
    flaky.memory.read(key, lease=lease)
    rf.memory.update(key, lambda _: "other")
    held[0]()
    with rf.resume(lease.detach()) as resumed, pytest.raises(redfence.Fenced):
        rf.memory.write(key, "own", lease=resumed)
