"""Waits for a value and for a task."""

import asyncio
from threading import Timer

import pytest
from stdio_agent import agent
from support import LIMIT, done, elsewhere

import redfence
from redfence._runtime import polling


@pytest.mark.anyio
async def test_a_wait_ends_with_a_value_or_with_another_version(either, rf, key):
    rf.memory.write(key, "old")
    removed = rf.memory.remove(key)
    for options in ({}, {"after": removed}):
        with pytest.raises(TimeoutError, match=key.partition("[")[0]):
            await done(either.memory.wait(key, timeout=0.05, **options))
    Timer(0.05, rf.memory.write, [key, None]).start()
    item = await done(either.memory.wait(key, timeout=LIMIT))
    assert (item.value, item.version, item.exists) == (None, removed + 1, True)
    Timer(0.05, rf.memory.remove, [key]).start()
    assert not (await done(either.memory.wait(key, after=item.version))).exists
    assert (await done(either.memory.wait(key, after=100))).version == removed + 2


def test_a_wait_under_a_lock_counts_as_a_read(rf, key):
    rf.memory.write(key, 1)
    with rf.lock(key):
        count = rf.memory.wait(key).value
        elsewhere(rf.memory.update, key, lambda count: count + 10)
        with pytest.raises(redfence.Fenced):
            rf.memory.write(key, count + 1)


def test_the_pauses_grow_to_a_second_and_end_at_the_timeout(monkeypatch):
    time = 0.0
    monkeypatch.setattr(polling, "now", lambda: time)
    poll = polling.Poll(60, "nothing happened")
    pauses = []
    with pytest.raises(TimeoutError):
        while True:
            pauses.append(poll.next_pause())
            time += pauses[-1]
    assert (pauses[0], max(pauses), round(time, 6)) == (0.01, 1, 60)
    assert len(pauses) < 120


@pytest.mark.anyio
async def test_a_wait_for_a_task_ends_when_it_is_completed_or_dead_or_gone(arf, key):
    tasks = arf.tasks(key)
    with pytest.raises(LookupError):
        await tasks.wait("good")
    for name in ("good", "bad", "unwanted"):
        await tasks.add(name, max_attempts=1)
    with pytest.raises(TimeoutError):
        await tasks.wait("good", timeout=0)
    good, bad, unwanted = [asyncio.create_task(tasks.wait(name)) for name in ("good", "bad", "unwanted")]
    await tasks.cancel("unwanted")
    await tasks.work(lambda claim: {"good": {key: 1}}[claim.task])
    assert ((await good).state, (await bad).state) == ("completed", "dead")
    with pytest.raises(LookupError):
        await unwanted


def test_a_model_waits_for_a_value_and_a_task(tmp_path):
    with redfence.shared(directory=tmp_path) as rf, agent(f"--shared={tmp_path}", "--tools=tasks") as model:
        assert model.call("memory_read", key="plan", wait_s=1)["value"] is None
        Timer(0.2, rf.memory.write, ["plan", 1]).start()
        assert model.call("memory_read", key="plan", wait_s=30)["value"] == "1"
        Timer(0.2, rf.memory.write, ["plan", 2]).start()
        assert model.call("memory_read", key="plan", wait_s=30, after_version=1)["value"] == "2"

        assert model.call("task_read", queue="jobs", task="report", wait_s=30)["state"] == "unknown"
        rf.tasks("jobs").add("report")
        Timer(0.2, rf.tasks("jobs").claim("worker").complete).start()
        assert model.call("task_read", queue="jobs", task="report", wait_s=30)["state"] == "completed"
