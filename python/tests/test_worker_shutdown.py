"""Signals, grace periods and a program's own handlers, for each form of `work`."""

import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest
from support import LIMIT

WORKER = """
import asyncio, os, signal, sys, time, redfence
url, name, kind, options, handler = sys.argv[1:]
rf = redfence.Client(url)
if handler:
    signal.signal(signal.SIGTERM, eval(handler))

def say(line):
    os.write(1, f"{line}\\n".encode())

def may_finish():
    return rf.memory.get(f"{name}/finish")

def blocking(claim):
    claim.spend(7)
    say("working")
    while not may_finish():
        time.sleep(0.05)

async def waiting(claim):
    claim.spend(7)
    say("working")
    while not may_finish():
        await asyncio.sleep(0.05)

def wrapping(claim):
    try:
        blocking(claim)
    except BaseException as error:
        raise RuntimeError("the call failed") from error

async def wrapping_async(claim):
    try:
        await waiting(claim)
    except BaseException as error:
        raise RuntimeError("the call failed") from error

def work(client, function):
    settings = eval(options)
    if settings.pop("wraps", False):
        function = wrapping if kind == "blocking" else wrapping_async
    return client.tasks(name).work(function, budget=client.budget(name), reserve=100, **settings)

work(rf, blocking) if kind == "blocking" else asyncio.run(work(rf.asynchronous, waiting))
"""

pytestmark = [
    pytest.mark.parametrize("kind", ["blocking", "asynchronous"]),
    pytest.mark.parametrize("concurrency", [None, 2]),
]


@pytest.fixture
def working(server, rf, key, kind, concurrency):
    """Starts a program on three tasks, and waits until each of its workers is in its function."""
    rf.budget(key).open(1000)
    for task in "abc":
        rf.tasks(key).add(task, max_attempts=1)

    @contextmanager
    def start(handler="", **options):
        command = [sys.executable, "-c", WORKER, server.url, key, kind, repr({"concurrency": concurrency, **options})]
        with subprocess.Popen([*command, handler], stdout=subprocess.PIPE, text=True) as process:
            try:
                for _ in range(concurrency or 1):
                    assert process.stdout.readline() == "working\n"
                yield process
            finally:
                process.kill()

    return start


def assert_outcome(rf, key, begun, completed):
    statuses = [rf.tasks(key).status(task) for task in "abc"]
    expected = [("completed", 1)] * completed + [("waiting", 0)] * (3 - completed)
    assert sorted((status.state, status.attempts) for status in statuses) == expected
    account = rf.budget(key).account()
    assert (account.spent, account.reserved) == (7 * completed + 100 * (begun - completed), 0)


def test_a_task_may_finish_in_the_grace_period_and_no_other_begins(rf, key, working, concurrency):
    with working(grace=3600) as process:
        process.terminate()
        rf.memory.write(f"{key}/finish", True)
        assert process.wait(LIMIT) == 143
    assert_outcome(rf, key, begun=concurrency or 1, completed=concurrency or 1)


@pytest.mark.parametrize(("grace", "number"), [(0, signal.SIGTERM), (0.2, signal.SIGTERM), (3600, signal.SIGINT)])
@pytest.mark.parametrize("wraps", [False, True], ids=["propagated", "wrapped"])
def test_an_interruption_gives_every_task_back(rf, key, working, concurrency, grace, number, wraps):
    with working(grace=grace, wraps=wraps) as process:
        process.send_signal(number)
        assert process.wait(LIMIT) in (-number, 128 + number)
    assert_outcome(rf, key, begun=concurrency or 1, completed=0)


def test_the_exit_of_an_own_handler_uses_no_attempt_whatever_its_code(rf, key, working, concurrency):
    with working("lambda *_: sys.exit(1)") as process:
        process.terminate()
        assert process.wait(LIMIT) == 1
    assert_outcome(rf, key, begun=concurrency or 1, completed=0)


def test_an_own_handler_that_returns_interrupts_nothing(rf, key, working):
    with working("lambda *_: say('handled')") as process:
        process.terminate()
        assert process.stdout.readline() == "handled\n"
        rf.memory.write(f"{key}/finish", True)
        assert process.wait(LIMIT) == 0
    assert_outcome(rf, key, begun=3, completed=3)
