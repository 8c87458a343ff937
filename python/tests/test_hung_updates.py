"""The updates of a function that has exceeded its `max_hold` free their keys. Its own locks are only named."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context

import pytest
from graphs import graph, thread, turn
from langgraph.checkpoint.memory import InMemorySaver
from support import LIMIT, eventually, renewed
from test_held_keys import is_free

import redfence
from redfence._sync import key_locks
from redfence.langgraph import exclusive

MAX_HOLD = 2


@pytest.fixture
def tasks(rf, key):
    rf.tasks(key).add("t", max_attempts=1)
    return rf.tasks(key)


@pytest.fixture
def hang():
    """A function that returns when `hang.resume` is set, at the latest after the test."""

    def hang(_=None):
        hang.calls += 1
        hang.resume.wait()
        return "late"

    hang.calls, hang.resume = 0, threading.Event()
    yield hang
    hang.resume.set()


@pytest.fixture(autouse=True)
def short_ttl(monkeypatch):
    lock = key_locks.Lock
    monkeypatch.setattr(key_locks, "Lock", lambda *names, **terms: lock(*names, **{**terms, "ttl": 3}))


def in_helper(call):
    """Runs the call in a thread without the caller's context."""
    return ThreadPoolExecutor(1).submit(call).result()


CALLS = {
    "update": lambda rf, key, claim, hang: rf.memory.update(key, hang, lock=True),
    "fill": lambda rf, key, claim, hang: rf.memory.get_or_fill(key, hang, lease=claim),
    "helper": lambda rf, key, claim, hang: in_helper(lambda: rf.memory.update(key, hang, lock=True, lease=claim)),
}


@pytest.mark.parametrize("call", CALLS)
def test_a_hung_update_loses_its_lock_and_its_reservation(rf, tasks, key, hang, call):
    tasks.work(lambda claim: CALLS[call](rf, key, claim, hang), max_hold=MAX_HOLD, concurrency=1)
    assert tasks.status("t").error == "the function did not return within max_hold (2 s)"
    assert not rf.locked(key)
    eventually(lambda: is_free(rf, key))
    assert (hang.calls, rf.memory.update(key, lambda _: "next", wait=0)) == (1, "next")


def test_a_hung_update_loses_its_lock_although_its_task_was_cancelled_and_it_blocks_the_worker(rf, tasks, key):
    def cancel_and_hang(_):
        tasks.cancel("t")
        eventually(lambda: not rf.locked(key))
        return "late"

    def work(_):
        with pytest.raises(redfence.LeaseLost):
            rf.memory.update(key, cancel_and_hang, lock=True)
        outcomes.append(rf.memory.get(key))

    outcomes = []
    tasks.work(work, max_hold=MAX_HOLD, lease=1)
    assert outcomes == [None]


@pytest.mark.anyio
async def test_an_update_loses_its_lock_after_the_function_has_given_up_on_its_thread(rf, tasks, key, hang):
    async def work(_):
        update = asyncio.create_task(asyncio.to_thread(rf.memory.update, key, hang, lock=True))
        await asyncio.to_thread(eventually, lambda: hang.calls)
        update.cancel()
        raise TimeoutError

    await rf.asynchronous.tasks(key).work(work, max_hold=MAX_HOLD)
    await asyncio.to_thread(eventually, lambda: not rf.locked(key))
    hang.resume.set()


def test_a_hung_update_of_a_file_loses_its_lock_and_is_not_repeated(rf, tasks, tmp_path, hang):
    def work(_):
        try:
            rf.update_file(path, hang, ttl=3)
        except redfence.LeaseLost as loss:
            reasons.append(loss.reason)

    path, reasons = tmp_path / "notes.md", []
    tasks.work(work, max_hold=MAX_HOLD, concurrency=1)
    rf.update_file(path, lambda _: "next")
    hang.resume.set()
    assert eventually(lambda: reasons) == ["max_hold"]
    assert (path.read_text().strip(), hang.calls) == ("next", 1)


def test_an_interruption_releases_the_lock_of_an_abandoned_update(rf, tasks, key, hang):
    def work(claim):
        if claim.task == "t":
            rf.memory.update(key, hang, lock=True)
        eventually(lambda: hang.calls)
        raise KeyboardInterrupt

    tasks.add("interrupts")
    with pytest.raises(KeyboardInterrupt):
        tasks.work(work, concurrency=2)
    assert (rf.locked(key), tasks.status("t").attempts) == (False, 0)


@pytest.mark.parametrize("of_file", [False, True])
def test_an_update_that_is_still_waiting_for_its_lock_is_not_applied(rf, tasks, key, tmp_path, of_file):
    def work(_):
        try:
            rf.update_file(name, outcomes.append) if of_file else rf.memory.update(name, outcomes.append, lock=True)
        except redfence.LeaseLost as loss:
            outcomes.append(loss.reason)

    name, outcomes = str(tmp_path.resolve() / "notes.md") if of_file else key, []
    with rf.lock(name):
        tasks.work(work, max_hold=MAX_HOLD, concurrency=1)
    assert eventually(lambda: outcomes) == ["max_hold"]


def test_a_slow_function_can_still_make_a_quick_update(rf, tasks, key):
    def work(_):
        eventually(lambda: tasks.status("t").state == "dead")
        rf.memory.update(key, lambda _: "late", lock=True)

    tasks.work(work, max_hold=0.2)
    assert rf.memory.get(key) == "late"


@pytest.mark.parametrize("begins", ["before", "after"])
def test_an_update_that_outlives_a_timely_function_keeps_its_lock(rf, tasks, key, hang, begins):
    def work(claim):
        contexts.append(copy_context())
        if begins == "after":
            raise ValueError
        start()

    def start():
        updates.append(helpers.submit(contexts[0].run, rf.memory.update, key, hang, lock=True))
        eventually(lambda: hang.calls)

    contexts, updates, helpers = [], [], ThreadPoolExecutor(1)
    tasks.work(work, max_hold=MAX_HOLD)
    if begins == "after":
        start()
    with pytest.raises(redfence.Busy):
        rf.acquire(key, wait=MAX_HOLD + 4)
    hang.resume.set()
    assert updates[0].result(LIMIT) == "late"


@pytest.mark.anyio
async def test_a_helper_that_a_hung_function_has_started_keeps_the_locks_of_its_later_updates(rf, tasks, key, hang):
    async def work(_):
        contexts.append(copy_context())
        await asyncio.Event().wait()

    contexts = []
    await rf.asynchronous.tasks(key).work(work, max_hold=0.2)
    update = ThreadPoolExecutor(1).submit(contexts[0].run, rf.memory.update, key, hang, lock=True)
    eventually(lambda: hang.calls)
    with pytest.raises(redfence.Busy):
        rf.acquire(key, wait=4)
    hang.resume.set()
    assert update.result(LIMIT) == "late"


def test_an_own_lock_is_named_and_stays_held_without_its_reservation(rf, tasks, key, hang):
    def work(_):
        with rf.lock(f"{key}/released"):
            pass
        with rf.lock(key) as lease:
            leases.append(lease)
            rf.memory.update(key, hang, lease=lease)

    leases = []
    tasks.work(work, max_hold=MAX_HOLD, concurrency=1)
    assert tasks.status("t").error.endswith(f"up to that lock's max_hold: {key!r}")
    eventually(lambda: is_free(rf, key))
    renewed(leases[0])


@pytest.mark.parametrize("kind", ["exclusive", "lock_in_order"])
def test_every_lock_of_the_program_can_have_a_maximum_hold(rf, key, kind):
    def outlast(_=None):
        eventually(lambda: not rf.locked(key))
        return {}

    with pytest.raises(redfence.LeaseLost, match="max_hold"):
        if kind == "exclusive":
            exclusive(graph(InMemorySaver(), outlast), rf, prefix="", max_hold=1).invoke(turn(1), thread(key))
        else:
            with rf.lock_in_order([key, f"{key}/other"], max_hold=1):
                outlast()
