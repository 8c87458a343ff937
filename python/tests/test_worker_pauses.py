"""A worker with a budget pauses in an outage of the model, and not for bad tasks."""

import threading
from types import SimpleNamespace

import pytest
from support import LIMIT, done, eventually

import redfence
from redfence._async import worker as async_worker
from redfence._sync import worker as blocking_worker
from redfence._tasks import backoff
from redfence._tasks.backoff import Backoff, Failures

pytestmark = pytest.mark.anyio


@pytest.fixture
def tasks(rf, key):
    rf.budget(key).open(1000)
    return rf.tasks(key)


@pytest.fixture
def clock(monkeypatch):
    """The time of the workers, which only their pauses advance."""
    clock = SimpleNamespace(now=0.0)

    def sleep(seconds):
        clock.now += seconds

    async def sleep_async(seconds):
        sleep(seconds)

    for module, fake in [(blocking_worker, sleep), (async_worker, sleep_async)]:
        monkeypatch.setattr(module, "now", lambda: clock.now)
        monkeypatch.setattr(module, "sleep", fake)
    return clock


@pytest.fixture
def work(either, key):
    return lambda function, **options: done(
        either.tasks(key).work(function, **{"budget": either.budget(key), "reserve": 10, **options})
    )


def test_the_pause_doubles_with_each_further_task_that_fails():
    backoff = Backoff()
    assert [backoff.after_failure(task) for task in "aabbcdefghij"] == [0, 0, 1, 1, 2, 4, 8, 16, 32, 60, 60, 60]
    backoff.reset()
    assert backoff.after_failure("b") == 0


def test_a_failure_counts_until_a_task_is_completed_after_it(monkeypatch):
    monkeypatch.setattr(backoff, "MAX_TASKS", 3)
    failures = Failures()
    assert [failures.note_failure(task) for task in "aab"] == [True, True, True]
    failures.note_completion("b")
    assert [failures.note_failure(task) for task in "abcca"] == [False, True, True, True, False]
    # The task that has not failed for the longest time is forgotten.
    failures.note_failure("d")
    failures.note_completion("other")
    assert [failures.note_failure(task) for task in "acdb"] == [False, False, False, True]


@pytest.mark.parametrize(
    ("options", "times"),
    [
        ({}, [0, 0, 1, 3, 7, 7]),
        ({"max_pause": 1.5}, [0, 0, 1, 2.5, 4, 4]),
        ({"max_pause": 0}, [0] * 6),
        ({"budget": None, "reserve": None}, [0] * 6),
    ],
)
async def test_a_worker_with_a_budget_pauses_in_an_outage_that_costs_nothing(tasks, work, clock, options, times):
    runs = []

    def call_model(claim):
        runs.append(clock.now)
        if "budget" not in options:
            claim.spend(0)
        if len(runs) <= 4:
            raise ConnectionError("the model is unreachable")

    for task in "abcdef":
        tasks.add(task, max_attempts=1)
    assert await work(call_model, **options) == 2
    assert runs == times


async def test_the_retries_of_tasks_that_failed_before_a_success_cause_no_pause(tasks, work, clock):
    def parse(claim):
        if claim.task.startswith("bad"):
            raise ValueError("cannot parse")

    for number in range(4):
        tasks.add(f"bad-{number}", max_attempts=2)
        tasks.add(f"good-{number}")
    tasks.add("last")
    assert await work(parse) == 5
    assert ([task.attempts for task in tasks.dead()], clock.now) == ([2] * 4, 0)


def test_the_workers_of_one_call_share_what_they_know_of_bad_tasks(rf, tasks, key, monkeypatch):
    counted, has_completed, together = [], threading.Event(), threading.Barrier(2, timeout=LIMIT)
    monkeypatch.setattr(Backoff, "after_failure", lambda _, task: counted.append(task) or 0)
    monkeypatch.setattr(Backoff, "reset", lambda _: has_completed.set())

    def parse(claim):
        # One worker sees the first failure, and the other the success that follows it.
        together.wait() if claim.attempt == 1 else has_completed.wait(LIMIT)
        if claim.task == "bad":
            raise ValueError("cannot parse")
        eventually(lambda: counted)

    tasks.add("bad", max_attempts=2)
    tasks.add("good")
    assert tasks.work(parse, budget=rf.budget(key), reserve=10, concurrency=2) == 1
    assert counted == ["bad"]


async def test_retries_count_after_a_restart_until_a_task_succeeds(tasks, work, clock):
    for task in "abc":
        tasks.add(task, max_attempts=2)
    for claim in [tasks.claim("earlier worker") for _ in range(3)]:
        claim.give_back(error="the model is unreachable")
    assert await work(lambda _: 1 / 0) == 0
    assert clock.now == 1


@pytest.mark.parametrize("then_raises", [False, True])
async def test_a_permanent_failure_causes_no_pause(rf, either, tasks, key, work, clock, then_raises):
    def parse(claim):
        claim.spend(0)
        if claim.task != "good":
            claim.give_back(error="cannot parse", permanent=True)
            assert not then_raises

    async def parse_async(claim):
        claim.spend(0)
        if claim.task != "good":
            await claim.give_back(error="cannot parse", permanent=True)
            assert not then_raises

    for task in [*"abcd", "good"]:
        tasks.add(task, max_attempts=2)
    assert await work(parse if isinstance(either, redfence.Client) else parse_async) == 1
    assert [(task.attempts, task.error) for task in tasks.dead()] == [(1, "cannot parse")] * 4
    assert (clock.now, rf.budget(key).account().spent) == (0, 0)


async def test_a_wrong_return_value_counts_although_it_is_permanent(tasks, work, clock):
    for task in "abc":
        tasks.add(task)
    assert await work(lambda _: "the model is unreachable") == 0
    assert clock.now == 1


@pytest.mark.parametrize("options", [{}, {"error": "bad", "delay": 1}, {"error": "bad", "use_attempt": False}])
def test_a_permanent_failure_needs_an_error_and_nothing_else(tasks, options):
    tasks.add("t")
    claim = tasks.claim("w")
    with pytest.raises(redfence.Rejected, match="permanent=True needs an error"):
        claim.give_back(permanent=True, **options)
    assert tasks.status("t").state == "claimed"
