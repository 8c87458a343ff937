"""The child processes of a task: a signal to the whole process group, and a child that the task terminates."""

import hashlib
import multiprocessing
import os
import signal
import subprocess
import sys
import threading
from contextlib import contextmanager, suppress

import pytest
from support import LIMIT, done

WORKER = """
import asyncio, os, signal, subprocess, sys, redfence
url, name, kind, options, variant = sys.argv[1:]
rf = redfence.Client(url)
signal.signal(signal.SIGINT, signal.default_int_handler)
if variant == "own-handler":
    signal.signal(signal.SIGTERM, lambda *_: None)

def command():
    subprocess.run(["sh", "-c", "echo working; exec sleep 3600"], check=True)

def blocking(claim):
    try:
        command()
    except subprocess.CalledProcessError:
        if variant != "permanent":
            raise
        claim.give_back(error="cannot convert", permanent=True)

async def waiting(claim):
    try:
        await asyncio.to_thread(command)
    except subprocess.CalledProcessError:
        if variant != "permanent":
            raise
        await claim.give_back(error="cannot convert", permanent=True)

async def main():
    stop = asyncio.Event()
    working = rf.asynchronous.tasks(name).work(waiting, stop=stop, **eval(options))
    if variant != "shielded":
        return await working
    worker = asyncio.create_task(working)
    try:
        await asyncio.shield(worker)
    finally:
        stop.set()
        await worker

rf.tasks(name).work(blocking, **eval(options)) if kind == "blocking" else asyncio.run(main())
"""


@contextmanager
def working(server, rf, key, kind, options, variant=""):
    """Starts a process group, and waits until each of its workers runs a command."""
    count = options.get("concurrency", 1)
    for task in range(count):
        rf.tasks(key).add(str(task), max_attempts=1)
    command = [sys.executable, "-c", WORKER, server.url, key, kind, repr(options), variant]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True) as process:
        try:
            for _ in range(count):
                assert process.stdout.readline() == "working\n"
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def states(rf, key, count):
    statuses = [rf.tasks(key).status(str(task)) for task in range(count)]
    return {(status.state, status.attempts) for status in statuses}


@pytest.mark.parametrize("kind", ["blocking", "asynchronous"])
@pytest.mark.parametrize("variant", ["", "permanent"])
@pytest.mark.parametrize(
    ("number", "options"),
    [
        (signal.SIGINT, {"concurrency": 4}),
        (signal.SIGTERM, {"concurrency": 4}),
        (signal.SIGTERM, {"concurrency": 4, "grace": 3600}),
        (signal.SIGTERM, {"grace": 3600}),
    ],
)
def test_a_signal_that_kills_the_command_uses_no_attempt(server, rf, key, kind, number, options, variant):
    with working(server, rf, key, kind, options, variant) as process:
        os.killpg(process.pid, number)
        assert process.wait(LIMIT) in (-number, 128 + number)
    assert states(rf, key, options.get("concurrency", 1)) == {("waiting", 0)}


@pytest.mark.skipif(sys.version_info < (3, 11), reason="asyncio.run has no handler of its own")
def test_ctrl_c_uses_no_attempt_if_the_worker_is_shielded_from_its_cancellation(server, rf, key):
    with working(server, rf, key, "asynchronous", {}, "shielded") as process:
        os.killpg(process.pid, signal.SIGINT)
        assert process.wait(LIMIT) == -signal.SIGINT
    assert states(rf, key, 1) == {("waiting", 0)}


@pytest.mark.parametrize("kind", ["blocking", "asynchronous"])
@pytest.mark.parametrize("options", [{"grace": 3600}, {"concurrency": 2}])
def test_a_failure_counts_if_an_own_handler_returns(server, rf, key, kind, options):
    with working(server, rf, key, kind, options, "own-handler") as process:
        os.killpg(process.pid, signal.SIGTERM)
        assert process.wait(LIMIT) == 0
    assert states(rf, key, options.get("concurrency", 1)) == {("dead", 1)}


def test_a_failure_waits_for_the_handler_of_a_signal_that_has_arrived(rf, key):
    def fail(_):
        # The main thread is not woken, so it learns of this signal only when it next runs.
        signal.pthread_kill(threading.get_ident(), signal.SIGTERM)
        raise ValueError

    rf.tasks(key).add("0", max_attempts=1)
    with pytest.raises(SystemExit):
        rf.tasks(key).work(fail, concurrency=1, grace=3600)
    assert states(rf, key, 1) == {("waiting", 0)}


@pytest.mark.anyio
@pytest.mark.parametrize("concurrency", [None, 2])
async def test_a_failure_after_stop_uses_an_attempt(either, rf, key, concurrency):
    stop = threading.Event()
    rf.tasks(key).add("0", max_attempts=1)
    await done(either.tasks(key).work(lambda _: stop.set() or 1 / 0, stop=stop, concurrency=concurrency))
    assert states(rf, key, 1) == {("dead", 1)}


@pytest.mark.anyio
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
@pytest.mark.parametrize("concurrency", [None, 2])
@pytest.mark.parametrize("at_once", [False, True])
async def test_a_forked_child_ends_at_sigterm_during_a_native_call(either, rf, key, concurrency, at_once):
    fork = multiprocessing.get_context("fork")
    begun, codes = fork.Event(), []

    def parse():
        codes.append(signal.getsignal(signal.SIGTERM))
        if codes == [signal.SIG_DFL]:
            begun.set()
        hashlib.pbkdf2_hmac("sha256", b"a", b"b", 2 * 10**9)

    def work(_):
        child = fork.Process(target=parse)
        child.start()
        if at_once or begun.wait(LIMIT):
            child.terminate()
            child.join(LIMIT)
        codes.append(child.exitcode)
        child.kill()
        codes.append(signal.pthread_sigmask(signal.SIG_BLOCK, []))

    rf.tasks(key).add("t", max_attempts=1)
    await done(either.tasks(key).work(work, concurrency=concurrency))
    assert codes == [-signal.SIGTERM, set()]
