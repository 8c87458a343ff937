"""A worker outlasts a bad task and a hung call."""

import asyncio
import multiprocessing
import sys
import threading
import time
from contextlib import suppress

import pytest
from proxy import response
from support import LIMIT, done, eventually

import redfence
from redfence._async import pool

pytestmark = pytest.mark.anyio


@pytest.fixture
def tasks(rf, key):
    rf.budget(key).open(1000)
    return rf.tasks(key)


def status(tasks, task):
    found = tasks.status(task)
    return found.state, found.attempts, found.error


def totals(rf, key):
    account = rf.budget(key).account()
    return account.spent, account.reserved


@pytest.mark.parametrize("concurrency", [None, 2])
async def test_a_cancelled_helper_fails_only_its_task(rf, tasks, key, concurrency):
    if concurrency is None and sys.version_info < (3, 11):
        pytest.skip("a task of Python 3.10 does not know whether it was cancelled")

    async def work(claim):
        if claim.task == "bad":
            helper = asyncio.create_task(asyncio.sleep(LIMIT))
            helper.cancel()
            await helper

    tasks.add("bad", max_attempts=1)
    tasks.add("good")
    assert await rf.asynchronous.tasks(key).work(work, concurrency=concurrency) == 1
    assert status(tasks, "bad") == ("dead", 1, "asyncio.exceptions.CancelledError")


@pytest.mark.parametrize("concurrency", [None, 2])
async def test_cancelling_the_call_uses_no_attempt(rf, tasks, key, concurrency):
    begun = asyncio.Event()

    async def work(_):
        begun.set()
        await asyncio.sleep(LIMIT)

    tasks.add("t", max_attempts=1)
    call = asyncio.create_task(rf.asynchronous.tasks(key).work(work, concurrency=concurrency))
    await begun.wait()
    call.cancel()
    await asyncio.wait([call])
    assert call.cancelled() and status(tasks, "t") == ("waiting", 0, None)


@pytest.mark.parametrize("code", [None, 0, 130, 143, 2, "cannot parse"])
@pytest.mark.parametrize("form", ["work", "block"])
def test_an_exit_uses_an_attempt_unless_its_code_is_that_of_a_shutdown(tasks, form, code):
    tasks.add("t", max_attempts=1)
    with pytest.raises(SystemExit) as exited:
        if form == "work":
            tasks.work(lambda _: sys.exit(code))
        with tasks.claim("w"):
            sys.exit(code)
    is_failure = code in (2, "cannot parse")
    assert exited.value.code == code
    assert status(tasks, "t") == (("dead", 1, f"SystemExit: {code}") if is_failure else ("waiting", 0, None))


async def test_under_concurrency_only_a_clean_exit_ends_the_workers(either, tasks, key):
    tasks.add("bad", max_attempts=1)
    tasks.add("good")
    work = either.tasks(key).work
    assert await done(work(lambda claim: sys.exit(2) if claim.task == "bad" else None, concurrency=1)) == 1
    assert status(tasks, "bad") == ("dead", 1, "SystemExit: 2")
    tasks.add("last")
    with pytest.raises(SystemExit):
        await done(work(lambda _: sys.exit(), concurrency=2))
    assert status(tasks, "last") == ("waiting", 0, None)


@pytest.mark.parametrize("cost", [40.5, None, -1])
@pytest.mark.parametrize(("later", "charged"), [(None, 50), (7, 50), (80, 80)])
async def test_a_refused_cost_is_charged_at_least_the_reservation(rf, either, tasks, key, cost, later, charged):
    def call_model(claim):
        claim.spend(0)
        try:
            claim.spend(cost)
        except redfence.Rejected:
            if later is None:
                raise
            claim.spend(later)

    tasks.add("t", max_attempts=1)
    await done(either.tasks(key).work(call_model, budget=either.budget(key), reserve=50))
    assert totals(rf, key) == (charged, 0)


async def test_an_interrupted_call_is_charged_its_reservation(rf, arf, tasks, key):
    is_calling = asyncio.Event()

    async def call_model(claim):
        claim.spend(0)
        is_calling.set()
        await asyncio.Event().wait()

    tasks.add("t")
    working = asyncio.create_task(arf.tasks(key).work(call_model, budget=arf.budget(key), reserve=50))
    await is_calling.wait()
    working.cancel()
    await asyncio.wait([working])
    eventually(lambda: totals(rf, key) == (50, 0))


HUNG = ("dead", 1, "the function did not return within max_hold (0.2 s)")


def test_a_hung_task_fails_while_it_blocks_its_worker_and_its_result_is_refused(rf, tasks, key):
    def late(claim):
        claim.spend(0)
        eventually(lambda: tasks.status("t").state == "dead")
        return {f"{key}/result": 1}

    tasks.add("t", max_attempts=1)
    assert tasks.work(late, budget=rf.budget(key), reserve=100, max_hold=0.2) == 0
    assert (status(tasks, "t"), rf.memory.get(f"{key}/result"), totals(rf, key)) == (HUNG, None, (100, 0))


def test_a_hung_thread_is_replaced_and_its_late_cost_is_charged(rf, tasks, key):
    resume = threading.Event()

    def hang(claim):
        resume.wait()
        claim.spend(130)
        return {f"{key}/result": 1}

    for task in "ab":
        tasks.add(task, max_attempts=1)
    assert tasks.work(hang, budget=rf.budget(key), reserve=100, max_hold=0.2, concurrency=1) == 0
    assert (status(tasks, "a"), status(tasks, "b"), totals(rf, key)) == (HUNG, HUNG, (200, 0))
    resume.set()
    eventually(lambda: totals(rf, key) == (260, 0))
    assert rf.memory.get(f"{key}/result") is None


@pytest.mark.parametrize("concurrency", [None, 2])
async def test_a_hung_coroutine_is_cancelled(rf, tasks, key, concurrency):
    async def hang(claim):
        claim.spend(0)
        await asyncio.Event().wait()

    tasks.add("t", max_attempts=1)
    options = {"budget": rf.asynchronous.budget(key), "reserve": 100, "concurrency": concurrency}
    assert await rf.asynchronous.tasks(key).work(hang, max_hold=0.2, **options) == 0
    assert (status(tasks, "t"), totals(rf, key)) == (HUNG, (100, 0))


async def test_a_coroutine_that_ignores_its_cancellation_is_abandoned(rf, tasks, key, monkeypatch):
    monkeypatch.setattr(pool, "CANCELLATION_TIMEOUT", 0)
    resume = asyncio.Event()

    async def stubborn(_):
        while not resume.is_set():
            with suppress(asyncio.CancelledError):
                await resume.wait()

    tasks.add("t", max_attempts=1)
    assert await rf.asynchronous.tasks(key).work(stubborn, max_hold=0.2, concurrency=1) == 0
    resume.set()
    assert status(tasks, "t") == HUNG


def test_a_hung_update_among_the_results_is_abandoned(tasks, key):
    resume = threading.Event()
    tasks.add("t", max_attempts=1)
    assert tasks.work(lambda _: {f"{key}/total": lambda _: resume.wait()}, max_hold=0.2, concurrency=1) == 0
    resume.set()
    assert status(tasks, "t") == HUNG


def test_a_slow_settlement_does_not_count_toward_the_maximum_hold(flaky, proxy, tasks, key):
    def slowly(forward):
        time.sleep(2.1)
        return forward()

    tasks.add("t", max_attempts=1)
    proxy.once("/settle ", slowly)
    assert flaky.tasks(key).work(lambda _: None, budget=flaky.budget(key), reserve=1, max_hold=2) == 1


@pytest.mark.skipif(sys.version_info < (3, 11), reason="needs TaskGroup")
@pytest.mark.parametrize("concurrency", [None, 1])
async def test_a_failed_task_group_does_not_turn_a_later_timeout_into_a_shutdown(rf, tasks, key, concurrency):
    async def fail():
        raise ValueError

    async def work(claim):
        if claim.task == "hangs":
            await asyncio.Event().wait()
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())

    for task in ["group", "hangs"]:
        tasks.add(task, max_attempts=1)
    assert await asyncio.create_task(rf.asynchronous.tasks(key).work(work, max_hold=0.2, concurrency=concurrency)) == 0
    assert status(tasks, "hangs") == HUNG


@pytest.mark.parametrize("concurrency", [None, 2])
@pytest.mark.parametrize("in_helper", [False, True])
def test_an_exit_of_a_coroutine_or_its_helper_uses_an_attempt(rf, tasks, key, concurrency, in_helper):
    async def leave():
        sys.exit(2)

    async def main():
        await rf.asynchronous.tasks(key).work(
            lambda _: asyncio.gather(leave()) if in_helper else leave(), concurrency=concurrency
        )

    tasks.add("t", max_attempts=1)
    with suppress(SystemExit):
        asyncio.run(main())
    state, attempts, error = eventually(lambda: tasks.status("t").state != "claimed" and status(tasks, "t"))
    assert (state, attempts) == ("dead", 1) and error.endswith("SystemExit: 2")


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_still_ends_at_sigterm(tasks):
    fork = multiprocessing.get_context("fork")
    begun = fork.Event()

    def idle():
        begun.set()
        while True:
            time.sleep(0.05)

    def work(_):
        child = fork.Process(target=idle)
        child.start()
        begun.wait()
        child.terminate()
        child.join(LIMIT)
        code = child.exitcode
        child.kill()
        assert code == -15

    tasks.add("t", max_attempts=1)
    assert tasks.work(work, grace=3600) == 1


def test_a_stored_receipt_without_an_attempt_still_gives_its_claim(flaky, proxy, key):
    proxy.once("/claim", lambda _: response(200, b'{"task": "t", "payload": "", "number": 4, "lease_id": "id"}'))
    claim = flaky.tasks(key).claim("w")
    with pytest.raises(redfence.Unsupported, match="does not record its attempt"):
        _ = claim.attempt


def test_concurrent_workers_run_at_once(tasks):
    together = threading.Barrier(3, timeout=LIMIT)

    def meet(_):
        together.wait()

    for task in "abc":
        tasks.add(task, max_attempts=1)
    assert tasks.work(meet, concurrency=3) == 3


async def test_an_error_of_the_program_ends_all_workers(either, tasks, key):
    tasks.add("t", max_attempts=1)
    missing = either.budget(f"{key}/missing")
    with pytest.raises(redfence.Rejected, match="no budget"):
        await done(either.tasks(key).work(print, budget=missing, reserve=1, concurrency=3, forever=True))
    assert status(tasks, "t") == ("waiting", 0, None)


@pytest.mark.parametrize(
    ("returned", "advice"),
    [("a summary", 'such as {f"results/{claim.task}": value}'), ({1: 2}, "not a string"), ({"k": {1}}, "into JSON")],
)
def test_a_result_that_cannot_be_stored_makes_its_task_dead_at_once(tasks, returned, advice):
    tasks.add("t", max_attempts=3)
    assert tasks.work(lambda _: returned) == 0
    state, attempts, error = status(tasks, "t")
    assert (state, attempts) == ("dead", 1) and advice in error
    assert tasks.retry("t")
    for attempt in [1, 2, 3]:
        claim = tasks.claim("w")
        assert claim.attempt == attempt
        claim.give_back()
    assert tasks.status("t").state == "dead"


@pytest.mark.parametrize("result", [400, lambda _: {"limit": 400}], ids=["value", "update"])
def test_a_result_cannot_replace_a_budget(rf, tasks, key, result):
    tasks.add("t")
    assert tasks.work(lambda _: {f"{key}/summary": "Sales rose.", key: result}) == 0
    state, _, error = status(tasks, "t")
    assert state == "dead" and "is a budget" in error
    assert (rf.budget(key).account().limit, rf.memory.get(f"{key}/summary")) == (1000, None)


def test_an_update_that_would_erase_its_value_is_not_tried_again(rf, tasks, key):
    rf.memory.write(f"{key}/items", ["a", "b"])
    tasks.add("t", max_attempts=2)
    assert tasks.work(lambda _: {f"{key}/items": lambda items: items.pop()}) == 0
    assert status(tasks, "t")[:2] == ("dead", 1)
    assert rf.memory.get(f"{key}/items") == ["a", "b"]


@pytest.mark.parametrize(("name", "warnings"), [("answer", 1), ("{task}", 0)])
def test_results_that_replace_each_other_cause_one_warning(tasks, key, caplog, name, warnings):
    for task in "abcd":
        tasks.add(task)
    tasks.work(lambda claim: {f"{key}/{name.format(task=claim.task)}": 1, f"{key}/total": lambda n: (n or 0) + 1})
    assert caplog.text.count("result keys are global") == warnings


async def test_attempts_are_counted_from_one_and_a_rate_limit_uses_none(either, tasks, key):
    assert await done(either.tasks(key).status("t")) is None
    tasks.add("t")
    tasks.claim("w").complete()
    assert status(tasks, "t") == ("completed", 1, None)
    tasks.purge()
    tasks.add("t", max_attempts=1)
    for delay in [0, 0, 3600]:
        claim = await done(either.tasks(key).claim("w"))
        assert (claim.attempt, claim.number > 1, tasks.status("t").state) == (1, True, "claimed")
        await done(claim.give_back(delay=delay, error="rate limit", use_attempt=False))
    assert status(tasks, "t") == ("delayed", 0, "rate limit")


def test_bad_settings_are_named(rf, tasks, key):
    for name, value in [("concurrency", 0), ("concurrency", 1.5), ("max_hold", 0), ("grace", -1), ("max_pause", -1)]:
        with pytest.raises(redfence.Rejected, match=name):
            tasks.work(print, **{name: value})
    for name in ["max_hold", "grace", "max_pause"]:
        with pytest.raises(TypeError, match=name):
            tasks.work(print, **{name: None})
    tasks.add("t")
    with pytest.raises(TypeError, match="error must be a string"):
        tasks.claim("w").give_back(error=ValueError("cannot parse"))
    with pytest.raises(redfence.Rejected, match="are integers"):
        rf.budget(key).open(5.00)
