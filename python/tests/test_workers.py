"""`work`, and what it builds on: interruptions, errors, cancelled tasks and tied reservations."""

import asyncio
import signal
import subprocess
import sys
import threading

import pytest
from support import LIMIT, done, eventually
from test_manual import example

import redfence

pytestmark = pytest.mark.anyio

WORKER = """
import asyncio, sys, time, redfence
url, name, kind = sys.argv[1:]
rf = redfence.Client(url)

def blocking(claim):
    claim.spend(7)
    print("working", flush=True)
    # Python can miss a signal that arrives just as a sleep begins, until that sleep ends.
    while True:
        time.sleep(0.05)

async def waiting(claim):
    claim.spend(7)
    print("working", flush=True)
    await asyncio.sleep(3600)

def work(client, function):
    return client.tasks(name).work(function, budget=client.budget(name), reserve=100, lease=1)

work(rf, blocking) if kind == "blocking" else asyncio.run(work(rf.asynchronous, waiting))
"""


@pytest.fixture
def tasks(rf, key):
    rf.budget(key).open(1000)
    return rf.tasks(key)


def start_worker(server, key, kind):
    command = [sys.executable, "-c", WORKER, server.url, key, kind]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    assert process.stdout.readline() == "working\n"
    return process


def totals(rf, key):
    account = rf.budget(key).account()
    return account.spent, account.reserved


async def test_a_worker_completes_results_and_keeps_the_error_of_a_dead_task(either, rf, tasks, key, caplog):
    # pytest-xdist cannot report a log with a lone surrogate.
    caplog.set_level("ERROR", "redfence")
    for task in "abc":
        tasks.add(task, max_attempts=2)

    def summarize(claim):
        if claim.task == "b":
            raise ValueError("not a PDF \udc80" + "x" * 2000)
        claim.spend(100)
        claim.spend(50)
        return {f"{key}/{claim.task}": claim.task, f"{key}/total": lambda n: (n or 0) + 1}

    assert await done(either.tasks(key).work(summarize, budget=either.budget(key), reserve=10)) == 2
    assert [item.value for item in rf.memory.search(prefix=f"{key}/")] == ["a", "c", 2]
    [dead] = tasks.dead()
    assert (dead.attempts, dead.error[:23], len(dead.error)) == (2, "ValueError: not a PDF ?", 500)
    assert totals(rf, key) == (2 * 150 + 2 * 10, 0)


@pytest.mark.parametrize("kind", ["blocking", "asynchronous"])
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_uses_no_attempt_and_charges_the_reservation(server, rf, tasks, key, kind, number):
    tasks.add("t", max_attempts=1)
    with start_worker(server, key, kind) as worker:
        worker.send_signal(number)
        assert worker.wait(LIMIT) in (-number, 128 + number)
    [task] = tasks.list_open()
    assert (task.claims, task.holder, totals(rf, key)) == (0, None, (100, 0))


def test_the_reservation_of_a_killed_worker_is_charged_once_its_task_is_claimed_again(server, rf, tasks, key):
    tasks.add("t")
    with start_worker(server, key, "blocking") as worker:
        worker.kill()
    eventually(lambda: not next(tasks.list_open()).claimed)
    assert totals(rf, key) == (0, 100)
    assert tasks.work(lambda claim: claim.spend(1), budget=rf.budget(key), reserve=100) == 1
    assert rf.memory.get(key) == {"limit": 1000, "spent": 101, "reserved": {}}


def test_a_cancelled_task_has_no_result_and_its_overrun_is_charged(rf, tasks, key):
    def late(claim):
        assert tasks.cancel(claim.task) and totals(rf, key) == (100, 0)
        claim.spend(130)
        return {f"{key}/result": 1}

    tasks.add("t")
    assert tasks.work(late, budget=rf.budget(key), reserve=100) == 0
    assert (rf.memory.get(f"{key}/result"), totals(rf, key), tasks.cancel("t")) == (None, (130, 0), False)


def test_a_worker_says_that_it_waits_for_its_budget_and_can_be_stopped(rf, tasks, key, caplog):
    tasks.add("t", max_attempts=1)
    stop = threading.Event()
    options = {"budget": rf.budget(key), "reserve": 5000, "stop": stop}
    worker = threading.Thread(target=tasks.work, args=[lambda _: None], kwargs=options)
    worker.start()
    eventually(lambda: "waits for the budget" in caplog.text)
    stop.set()
    worker.join()
    assert [task.claims for task in tasks.list_open()] == [0]


def test_a_result_of_the_wrong_type_fails_only_its_task(tasks):
    tasks.add("bad", max_attempts=1)
    tasks.add("good")
    assert tasks.work(lambda claim: "skipped" if claim.task == "bad" else None) == 1
    assert ["must return a dict" in task.error for task in tasks.dead()] == [True]


def test_a_mistake_of_the_program_ends_the_worker_and_uses_no_attempt(rf, tasks, key):
    async def coroutine(_):
        pass

    tasks.add("t", max_attempts=1)
    with pytest.raises(TypeError, match="async function"):
        tasks.work(coroutine)
    with pytest.raises(redfence.Rejected, match="lease must be"):
        tasks.work(print, lease=0)
    with pytest.raises(redfence.Rejected, match="no budget"):
        tasks.work(print, budget=rf.budget(f"{key}/missing"), reserve=1)
    with pytest.raises(SystemExit), tasks.claim("w"):
        sys.exit()
    assert [task.claims for task in tasks.list_open()] == [0]


def test_a_busy_worker_does_not_count_the_queue(flaky, proxy, tasks, key):
    requests = []
    proxy.otherwise = lambda forward: requests.append(forward.__self__.command) or forward()
    for number in range(10):
        tasks.add(str(number))
    assert flaky.tasks(key).work(lambda _: None) == 10
    assert requests == ["GET"] + ["POST"] * 21 + ["GET"]


@pytest.mark.parametrize("is_applied", [True, False])
@pytest.mark.parametrize("route", ["reserve", "settle", "claim"])
async def test_a_cancelled_call_leaves_nothing_open(flaky, proxy, rf, tasks, key, route, is_applied):
    arrived, cancelled, over = threading.Event(), threading.Event(), threading.Event()

    def hold(forward):
        if is_applied:
            forward()
        arrived.set()
        cancelled.wait()
        # A copy that arrives after the cleanup must change nothing.
        forward()
        over.set()
        return b""

    async def spend():
        if route == "claim":
            await flaky.asynchronous.tasks(key).claim("w")
        async with flaky.asynchronous.budget(key).reserve(100) as reservation:
            await reservation.settle(3)

    tasks.add("t", max_attempts=1)
    proxy.once(f"/{route} ", hold)
    spender = asyncio.create_task(spend())
    await asyncio.to_thread(arrived.wait)
    spender.cancel()
    await asyncio.wait([spender])
    await flaky.asynchronous.aclose()
    cancelled.set()
    over.wait()
    assert totals(rf, key) == (3 if route == "settle" else 0, 0)
    assert [(task.claims, task.claimed) for task in tasks.list_open()] == [(0, False)]


@pytest.mark.anyio
async def test_the_guides_lifespan_lets_the_current_task_finish(rf, key):
    begun, may_finish = asyncio.Event(), asyncio.Event()

    async def answer(_):
        begun.set()
        await may_finish.wait()

    names = {"rf": rf, "answer": answer}
    exec(example("docs/guides/tasks.md", "python", "lifespan", {"summaries": key}), names)
    for task in "ab":
        rf.tasks(key).add(task)
    async with names["lifespan"](None):
        await begun.wait()
        may_finish.set()
    assert sorted(rf.tasks(key).status(task).state for task in "ab") == ["completed", "waiting"]
