"""`min_hold` keeps a lock after a short job."""

import asyncio
import json
import math
import re
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from proxy import response
from support import LIMIT, done, entered, eventually, hasten

import redfence

pytestmark = pytest.mark.anyio

HOLD = 280


def changed(**fields):
    return lambda forward: response(200, json.dumps(json.loads(forward().partition(b"\r\n\r\n")[2]) | fields).encode())


async def test_a_set_of_one_lock_is_kept(rf, either, key):
    async with entered(either.lock_in_order([key], min_hold=HOLD)):
        pass
    assert rf.locked(key)


@pytest.mark.parametrize(
    ("failure", "kept"),
    [(ValueError, True), (SystemExit, True), (KeyboardInterrupt, False), (asyncio.CancelledError, False)],
)
async def test_only_an_interrupted_job_can_be_repeated(rf, either, key, failure, kept):
    with suppress(failure):
        async with entered(either.lock(key, min_hold=HOLD)):
            raise failure
    assert eventually(lambda: rf.locked(key) == kept)


def test_a_decorated_function_runs_once(rf, key):
    job = rf.lock(key, wait=0, min_hold=HOLD)(lambda: "ran")
    assert job() == "ran"
    with pytest.raises(redfence.Busy):
        job()


@pytest.mark.parametrize("call", ["acquire", "try_acquire"])
async def test_a_release_ends_the_lease_and_keeps_the_lock(rf, either, key, call):
    lease = await done(getattr(either, call)(key, min_hold=HOLD))
    with pytest.raises(redfence.Unsupported, match="min_hold"):
        lease.detach()
    assert [await done(lease.release()) for _ in range(2)] == ["kept", "kept"]
    with pytest.raises(redfence.LeaseLost):
        rf.memory.write(key, 1, lease=lease)
    assert rf.locked(key)


async def test_the_lock_is_released_when_the_hold_ends(rf, either, key):
    async with entered(either.lock(key, ttl=300, min_hold=0.2)):
        pass
    eventually(lambda: not rf.locked(key))


def test_a_hold_that_outlasts_its_lease_is_stored_at_its_length_and_released(rf, key):
    lease = rf.acquire(key, min_hold=HOLD)
    assert HOLD > lease.remaining > 0.8 * HOLD
    # The lock of an expired lease stays for the drift allowance, unless it is released.
    brief = rf.acquire(f"{key}/brief", ttl=6, renew=False)
    eventually(lambda: not brief.held)
    eventually(lambda: rf.transport.call("DELETE", brief._tenure.path).json()["outcome"] != "unknown")
    assert not rf.locked(f"{key}/brief")


async def test_the_end_of_the_block_reports_a_loss(rf, either, key):
    with pytest.raises(redfence.LeaseLost):
        async with entered(either.lock(key, ttl=300, min_hold=HOLD)) as lease:
            rf.transport.call("DELETE", f"/v1/leases/{lease.id}")


def test_heartbeats_do_not_add_the_hold_again(flaky, proxy, key):
    lease, bodies = flaky.acquire(key, ttl=100, min_hold=HOLD), []
    proxy.once("/heartbeat", lambda forward: bodies.append(forward.__self__.body) or forward())
    eventually(lambda: bodies or hasten(lease))
    assert json.loads(bodies[0]) == {"ttl_ms": 100_000}


async def test_a_grant_that_is_too_short_is_extended_first(either, proxy, key):
    proxy.once("POST /v1/leases ", changed(validity_ms=100_000))
    lease = await done(either.acquire(key, min_hold=HOLD))
    assert lease.remaining > 0.84 * HOLD


@pytest.mark.parametrize(
    ("terms", "answers", "failure", "text"),
    [
        ({"min_hold": -1}, [], redfence.Rejected, "min_hold"),
        ({"min_hold": math.inf}, [], redfence.Rejected, "min_hold"),
        ({"min_hold": 20, "max_hold": 10}, [], redfence.Rejected, "less than max_hold"),
        ({"min_hold": 3600}, [], redfence.Unsupported, "--max-ttl"),
        ({"min_hold": HOLD}, [changed(ends_at_max_hold=True)] * 2, redfence.Unsupported, "--max-hold"),
        ({"min_hold": HOLD}, [changed(backend_id="zookeeper")], redfence.Unsupported, "ZooKeeper"),
        ({"min_hold": HOLD}, [changed(validity_ms=100_000)] * 2, redfence.Unsupported, "the back end"),
    ],
)
async def test_a_hold_that_cannot_be_stored_is_refused(rf, either, proxy, key, terms, answers, failure, text):
    for answer in answers:
        proxy.once("POST /v1/leases", answer)
    with pytest.raises(failure, match=text):
        await done(either.acquire(key, **terms))
    eventually(lambda: not rf.locked(key))


def test_the_example_runs_once_although_its_process_exits(rf, key):
    guide = (Path(__file__).parents[2] / "docs/guides/locks.md").read_text()
    example = re.search(r"## Running a job once.*?```python\nrf = .*?\n(.*?)```", guide, re.DOTALL)[1]
    example = example.replace('"backup"', repr(key)).replace("min_hold=60", f"min_hold={HOLD}, ttl=0.01")
    command = [sys.executable, "-c", f"import redfence\nrf = redfence.Client({rf.url!r})\n{example}"]
    assert [bool(subprocess.check_output(command, timeout=LIMIT)) for _ in range(2)] == [True, False]
