"""What becomes of a lease that is never released."""

import asyncio
import gc
import math
import threading
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from support import eventually

import redfence
from redfence._leases.tenure import Tenure

# Each takes the client to acquire with, a blocking client, the name, and the options of `acquire`.
ACQUIRES: dict[str, Callable[..., Any]] = {
    "acquire": lambda client, rf, key, **options: client.acquire(key, ttl=300, **options),
    "try_acquire": lambda client, rf, key, **options: client.try_acquire(key, ttl=300, **options),
    "lock": lambda client, rf, key, **options: client.lock(key, ttl=300).acquire(**options),
    "semaphore": lambda client, rf, key, **options: client.semaphore(key, 1, ttl=300).try_acquire(**options),
    "resume": lambda client, rf, key, **options: client.resume(rf.acquire(key, ttl=300).detach()).acquire(**options),
}


def dropped_by_a_thread(rf: redfence.Client, acquire: Callable[[Any], Any]) -> Tenure:
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(lambda: acquire(rf)._tenure).result()


def dropped_by_a_task(rf: redfence.Client, acquire: Callable[[Any], Any]) -> Tenure:
    async def start_up() -> Tenure:
        return (await acquire(rf.asynchronous))._tenure

    return asyncio.run(start_up())


def collect() -> None:
    """Runs a full collection. `gc.collect` does nothing while the client's own collector is running."""
    threads = []
    gc.callbacks.append(note := lambda _, info: info["generation"] == 2 and threads.append(threading.get_ident()))
    try:
        eventually(lambda: gc.collect() >= 0 and threading.get_ident() in threads)
    finally:
        gc.callbacks.remove(note)


def next_heartbeat(rf: redfence.Client, tenure: Tenure) -> str:
    """Returns `extended`, or why the lease has ended."""
    collect()
    before = tenure.deadline.until
    eventually(lambda: tenure.ended() or tenure.due != math.inf)
    tenure.due = 0
    rf.transport.heartbeats.get().watch(tenure)
    eventually(lambda: tenure.ended() or tenure.deadline.until > before)
    return tenure.ended() or "extended"


@pytest.mark.parametrize("drop", [dropped_by_a_thread, dropped_by_a_task])
@pytest.mark.parametrize("method", ACQUIRES)
def test_a_dropped_lease_stays_held_and_is_logged_once(
    rf: redfence.Client, key: str, caplog: pytest.LogCaptureFixture, drop: Callable[..., Tenure], method: str
) -> None:
    tenure = drop(rf, lambda client: ACQUIRES[method](client, rf, key))
    assert [next_heartbeat(rf, tenure) for _ in range(2)] == ["extended"] * 2
    assert rf.locked(tenure.resource if method != "semaphore" else f"{key}/permit-0")
    assert len([message for message in caplog.messages if key in message and "stays held" in message]) == 1


@pytest.mark.parametrize("drop", [dropped_by_a_thread, dropped_by_a_task])
@pytest.mark.parametrize("method", ACQUIRES)
def test_a_dropped_lease_expires_on_request(
    rf: redfence.Client, key: str, drop: Callable[..., Tenure], method: str
) -> None:
    tenure = drop(rf, lambda client: ACQUIRES[method](client, rf, key, expire_if_dropped=True))
    assert next_heartbeat(rf, tenure) == "expired"


def test_a_lease_expires_only_if_it_is_dropped_and_its_thread_has_ended(rf: redfence.Client, key: str) -> None:
    with ThreadPoolExecutor(1) as thread:
        dropped = thread.submit(lambda: rf.acquire(key, ttl=300, expire_if_dropped=True)._tenure).result()
        kept = thread.submit(rf.acquire, f"{key}/kept", ttl=300, expire_if_dropped=True).result()
        assert next_heartbeat(rf, dropped) == "extended"
    assert (next_heartbeat(rf, dropped), next_heartbeat(rf, kept._tenure)) == ("expired", "extended")


def test_a_lock_that_was_entered_by_hand_stays_held(rf: redfence.Client, key: str) -> None:
    tenure = dropped_by_a_thread(rf, lambda client: client.lock(key, ttl=300).__enter__())
    assert next_heartbeat(rf, tenure) == "extended"
    assert tenure.orphaned()


def test_a_block_on_a_closed_event_loop_expires(rf: redfence.Client, key: str) -> None:
    loop = asyncio.new_event_loop()
    entered: asyncio.Future[Tenure] = loop.create_future()

    async def work() -> None:
        async with rf.asynchronous.lock(key, ttl=300) as lease:
            entered.set_result(lease._tenure)
            await asyncio.Future()

    task = loop.create_task(work())
    task._log_destroy_pending = False
    tenure = loop.run_until_complete(entered)
    assert next_heartbeat(rf, tenure) == "extended"
    loop.close()
    assert next_heartbeat(rf, tenure) == "expired"
    assert not task.done()


def test_a_block_in_a_generator_that_was_never_closed_expires(rf: redfence.Client, key: str) -> None:
    async def stream() -> AsyncIterator[Tenure]:
        async with rf.asynchronous.lock(key, ttl=300) as lease:
            yield lease._tenure

    async def read() -> Tenure:
        return await anext(streams[0])

    loop, streams = asyncio.new_event_loop(), [stream()]
    tenure = loop.run_until_complete(read())
    loop.close()
    assert next_heartbeat(rf, tenure) == "extended"
    streams.clear()
    assert next_heartbeat(rf, tenure) == "expired"
