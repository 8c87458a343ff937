"""What a holder is told of its release, what a refused caller is told of the holder, and what the log shows."""

import logging
import threading

import pytest
from support import LIMIT, done, entered, eventually, hasten

import redfence

pytestmark = pytest.mark.anyio


def find_keys_gone(forward):
    """As if a heartbeat at another server had met this release, and removed the keys before it."""
    forward()
    return forward()


@pytest.mark.parametrize("is_overdue", [False, True])
async def test_a_heartbeat_under_way_causes_no_loss(either, proxy, key, is_overdue, monkeypatch):
    arrived = threading.Event()
    may_continue = threading.Event()

    def delay(forward):
        arrived.set()
        may_continue.wait(LIMIT)
        return forward()

    proxy.once("/heartbeat", delay)
    proxy.once("DELETE /v1/leases", find_keys_gone)
    if is_overdue:
        monkeypatch.setattr("redfence._leases.heartbeats.TIMEOUT", 0.2)
    try:
        async with entered(either.lock(key, ttl=300)) as lease:
            hasten(lease)
            assert arrived.wait(LIMIT)
            if is_overdue:
                eventually(lambda: lease._tenure.due != float("inf"))
    finally:
        may_continue.set()
    assert lease.lost_reason == "released"


async def test_without_a_heartbeat_missing_keys_are_a_loss(either, proxy, key):
    proxy.once("DELETE /v1/leases", find_keys_gone)
    with pytest.raises(redfence.LeaseLost, match="not_held"):
        async with entered(either.lock(key, ttl=300)):
            pass


async def test_busy_names_the_holder(either, server, key):
    with redfence.Client(server.url, name="indexer") as other, other.lock(key, note="rebuilding"):
        with pytest.raises(redfence.Busy, match="indexer.*rebuilding"):
            await done(either.acquire(key, wait=0))


async def test_acquisitions_failures_and_releases_are_logged(either, key, caplog):
    caplog.set_level(logging.DEBUG, "redfence")
    async with entered(either.lock(key)) as lease:
        assert await done(either.try_acquire(key)) is None

    acquired, failed, released = [record for record in caplog.records if key in record.getMessage()]
    assert acquired.getMessage() == f"acquired {key!r} with token {lease.token}"
    assert failed.getMessage().startswith(f"did not acquire {key!r}: AlreadyHeld")
    assert released.getMessage() == f"the release of {key!r} with token {lease.token} ended as released"
    assert {record.levelno for record in (acquired, failed, released)} == {logging.DEBUG}
    assert lease.id not in caplog.text
