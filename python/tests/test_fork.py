"""A client that is inherited through fork, as under multiprocessing, Celery and gunicorn --preload."""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from support import LIMIT, eventually

import redfence

pytestmark = [
    pytest.mark.skipif(not hasattr(os, "fork"), reason="this system cannot fork"),
    pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning"),
]


def in_children(*work: Callable[[], object]) -> None:
    children = [multiprocessing.get_context("fork").Process(target=target) for target in work]
    for child in children:
        child.start()
    for child in children:
        child.join(LIMIT)
        child.kill()
    assert [child.exitcode for child in children] == [0] * len(work)


def script(text: str, *arguments: str) -> None:
    subprocess.run([sys.executable, "-c", text, *arguments], check=True, timeout=LIMIT)


def test_each_child_gets_its_own_responses(rf: redfence.Client, key: str) -> None:
    def connection() -> object:
        rf.transport.call("GET", "/healthz")
        return rf.transport.endpoint._idle.get()[-1][0]

    def read(number: int) -> None:
        assert connection() is not parents
        assert [rf.memory.get(f"{key}/{number}") for _ in range(10)] == [number] * 10
        rf.close()

    for number in range(3):
        rf.memory.write(f"{key}/{number}", number)
    parents = connection()
    in_children(*(partial(read, number) for number in range(3)))
    assert rf.memory.get(f"{key}/1") == 1


def test_a_child_holds_locks_under_its_own_name(rf: redfence.Client, key: str) -> None:
    def hold() -> None:
        assert rf.name == "test"
        with unnamed.lock(key), pytest.raises(redfence.Busy) as busy:
            rf.acquire(key, wait=0)
        assert str(busy.value.holder).endswith(f"/{os.getpid()}")

    with redfence.Client(rf.url) as unnamed:
        in_children(hold)


def test_a_lease_stays_with_the_parent(rf: redfence.Client, key: str) -> None:
    def child() -> None:
        assert (lease.held, lease.remaining) == (False, 0)
        assert (lease.lost(), lease.release()) == ("forked", "not_held")
        with pytest.raises(redfence.LeaseLost, match="forked"):
            rf.memory.write(key, "child", lease=lease)

    with rf.lock(key, ttl=LIMIT) as lease:
        in_children(child)
        rf.memory.write(key, "parent", expected=0, lease=lease)


@pytest.mark.anyio
async def test_an_async_client_works_in_a_child(arf: redfence.AsyncClient, key: str) -> None:
    async def child() -> None:
        assert not lease.held
        assert (await lease.lost(), await lease.release()) == ("forked", "not_held")
        await arf.memory.update(f"{key}/count", lambda count: (count or 0) + 1, lock=True)
        await arf.aclose()

    async with arf.lock(key, ttl=LIMIT) as lease:
        in_children(*[lambda: asyncio.run(child())] * 3)
        assert await arf.memory.get(f"{key}/count") == 3


LEAVES_BLOCKS = """
import os, sys, redfence
with redfence.local() as rf:
    rf.budget("b").open(10)
    with rf.lock("a", ttl=60), rf.lock_in_order(["b", "c"], ttl=60), rf.budget("b").reserve(5) as reserved:
        child = os.fork()
        if child == 0:
            sys.exit()
        assert os.waitpid(child, 0)[1] == 0
        assert reserved.settle(1).spent == 1
    redfence.Client(rf.url).acquire("d").release()
"""

LEAVES_ASYNC_BLOCKS = """
import asyncio, os, sys, redfence
async def main():
    try:
        async with redfence.local_async() as rf, rf.lock("a", ttl=60) as lease:
            child = os.fork()
            if child:
                assert os.waitpid(child, 0)[1] == 0
                await rf.memory.write("a", 1, lease=lease)
    except redfence.LeaseLost as lost:
        os._exit(lost.reason != "forked")
    assert child
asyncio.run(main())
"""


@pytest.mark.parametrize("text", [LEAVES_BLOCKS, LEAVES_ASYNC_BLOCKS], ids=["sync", "async"])
def test_a_child_that_leaves_with_blocks_ends_nothing_of_its_parent(text: str) -> None:
    script(text)


def test_mutexes_of_other_threads_do_not_block_a_child(rf: redfence.Client, key: str) -> None:
    inside, done = threading.Event(), threading.Event()

    def hold() -> None:
        ended: Any = threading.Event()
        lease._tenure.listen(ended.set)
        eventually(rf.transport.heartbeats.get()._running.locked)
        with ended._cond:
            inside.set()
            done.wait()

    def child() -> None:
        assert (lease.lost(), lease.release()) == ("forked", "not_held")
        assert rf.memory.write(key, 1) == 1
        assert rf.acquire(f"{key}/child", ttl=LIMIT).held

    with rf.lock(key, ttl=LIMIT) as lease:
        threading.Thread(target=hold).start()
        try:
            assert inside.wait(LIMIT)
            in_children(child)
        finally:
            done.set()


def test_a_server_stops_cleanly_while_a_pool_lives() -> None:
    server = redfence.Server()
    with multiprocessing.get_context("fork").Pool(1):
        server.stop()
    assert server._process.returncode == 0


OUTLIVES_CREATOR = """
import os, shutil, signal, socket, time, redfence
path = redfence.local().url.removeprefix("unix:")
if os.fork():
    os.kill(os.getpid(), signal.SIGKILL)
signal.alarm(50)
while socket.socket(socket.AF_UNIX).connect_ex(path) == 0:
    time.sleep(0.02)
shutil.rmtree(os.path.dirname(path), ignore_errors=True)
print("stopped")
"""


def test_a_child_does_not_keep_the_server_of_a_killed_parent_alive() -> None:
    ran = subprocess.run([sys.executable, "-c", OUTLIVES_CREATOR], check=False, capture_output=True, timeout=LIMIT)
    assert (ran.returncode, ran.stdout) == (-signal.SIGKILL, b"stopped\n"), ran.stderr
