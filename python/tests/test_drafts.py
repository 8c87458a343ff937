"""Under `work`, a function's own plain write of a key that it has read does not refuse its result."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

import redfence


def elsewhere(call, *arguments, **options):
    with ThreadPoolExecutor(1) as helper:
        return helper.submit(call, *arguments, **options).result()


def draft_after_another_write(memory, key):
    elsewhere(memory.write, key, "other")
    memory.write(key, "draft")


ACCEPTED = {
    "one": lambda memory, key: memory.write(key, "draft"),
    "several": lambda memory, key: [memory.write(key, "draft"), memory.raw.write(key, b"{}", ttl=3600)],
}
REFUSED = {
    "update": lambda memory, key: memory.update(key, lambda _: "draft"),
    "conditional": lambda memory, key: memory.write(key, "draft", expected=1),
    "removal": lambda memory, key: memory.remove(key),
    "other-thread": lambda memory, key: elsewhere(memory.write, key, "draft"),
    "after-another-write": draft_after_another_write,
    "before-another-write": lambda memory, key: [memory.write(key, "draft"), elsewhere(memory.write, key, "other")],
}


@pytest.fixture
def tasks(rf, key):
    rf.memory.write(key, "old")
    rf.tasks(key).add("t", max_attempts=1)
    return rf.tasks(key)


def assert_outcome(rf, key, is_accepted):
    status = rf.tasks(key).status("t")
    assert (status.state, rf.memory.get(key) == "final") == (("completed", True) if is_accepted else ("dead", False))
    assert is_accepted or "has changed since this lease read it" in status.error


@pytest.mark.parametrize("concurrency", [None, 2])
@pytest.mark.parametrize("change", [*ACCEPTED, *REFUSED])
def test_only_a_draft_may_precede_the_result(rf, tasks, key, change, concurrency):
    def summarize(claim):
        rf.memory.read(key, lease=claim)
        (ACCEPTED | REFUSED)[change](rf.memory, key)
        return {key: "final"}

    tasks.work(summarize, concurrency=concurrency)
    assert_outcome(rf, key, change in ACCEPTED)


@pytest.mark.anyio
@pytest.mark.parametrize("concurrency", [None, 2])
@pytest.mark.parametrize("is_own", [True, False])
async def test_a_draft_is_that_of_the_asyncio_task_that_read(rf, arf, tasks, key, is_own, concurrency):
    async def summarize(claim):
        await arf.memory.read(key, lease=claim)
        draft = arf.memory.write(key, "draft")
        await (draft if is_own else asyncio.create_task(draft))
        return {key: "final"}

    await arf.tasks(key).work(summarize, concurrency=concurrency)
    assert_outcome(rf, key, is_own)


def test_a_helper_thread_may_read_and_draft(rf, tasks, key):
    def draft(claim):
        rf.memory.read(key, lease=claim)
        rf.memory.write(key, "draft")
        return {key: "final"}

    tasks.work(lambda claim: elsewhere(draft, claim))
    assert_outcome(rf, key, True)


def test_a_write_to_another_store_hides_no_change(rf, tasks, key):
    def summarize(claim):
        rf.memory.read(key, lease=claim)
        elsewhere(rf.memory.write, key, "other")
        assert other.memory.write(key, "draft") == 2
        return {key: "final"}

    with redfence.Client(server=redfence.Server()) as other:
        other.memory.write(key, "old")
        tasks.work(summarize)
    assert_outcome(rf, key, False)


def test_outside_of_work_a_plain_write_is_a_change(rf, tasks, key):
    with pytest.raises(redfence.Fenced), tasks.claim("w") as claim:
        rf.memory.read(key, lease=claim)
        rf.memory.write(key, "draft")
        claim.complete({key: "final"})
