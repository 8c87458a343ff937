"""Shared memory, budgets and tasks."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from support import eventually

import redfence


@pytest.mark.parametrize("lock", [False, True])
def test_no_update_is_lost(rf: redfence.Client, key: str, lock: bool) -> None:
    def add(_: int) -> None:
        rf.memory.update(key, lambda count: (count or 0) + 1, lock=lock)

    with ThreadPoolExecutor(4) as workers:
        list(workers.map(add, range(40)))
    assert rf.memory.get(key) == 40


def test_who_missed_a_write_is_told_what_is_there(rf: redfence.Client, key: str) -> None:
    assert rf.memory.read(key).version == 0
    assert rf.memory.get(key, "nothing") == "nothing"
    version = rf.memory.write(key, {"step": 1}, expected=0)
    rf.memory.write(key, {"step": 2}, expected=version)
    with pytest.raises(redfence.Conflict) as conflict:
        rf.memory.write(key, {"step": "late"}, expected=version)
    assert (conflict.value.version, conflict.value.value) == (version + 1, b'{"step": 2}')
    rf.memory.remove(key)
    assert rf.memory.read(key).value is None


def test_bytes_come_back_as_they_were(rf: redfence.Client, key: str) -> None:
    rf.memory.raw.write(key, b"\xff\x00 \n")
    assert rf.memory.raw.get(key) == b"\xff\x00 \n"
    assert [item.value for item in rf.memory.raw.search(prefix=key)] == [b"\xff\x00 \n"]


def test_a_released_lease_writes_nothing(rf: redfence.Client, key: str) -> None:
    lease = rf.acquire(key)
    rf.memory.write(key, 1, lease=lease)
    lease.release()
    with pytest.raises(redfence.LeaseLost):
        rf.memory.write(key, 2, lease=lease)
    assert rf.memory.get(key) == 1


def test_one_fills_and_the_others_wait(rf: redfence.Client, key: str) -> None:
    made: list[int] = []

    def fill() -> str:
        made.append(1)
        return "dear"

    with ThreadPoolExecutor(8) as workers:
        waiting = [workers.submit(rf.memory.get_or_fill, key, fill) for _ in range(8)]
        values = [one.result() for one in waiting]
    assert (values, len(made)) == (["dear"] * 8, 1)


def test_a_search_finds_text_in_keys_and_values(rf: redfence.Client, key: str) -> None:
    for number in range(150):
        rf.memory.write(f"{key}/{number:03}", "even" if number % 2 == 0 else "odd")
    assert len(list(rf.memory.search(prefix=f"{key}/"))) == 150
    assert [item.key for item in rf.memory.search("EVEN", prefix=f"{key}/00")] == [
        f"{key}/00{number}" for number in (0, 2, 4, 6, 8)
    ]


def test_a_budget_is_never_exceeded(rf: redfence.Client, key: str) -> None:
    budget = rf.budget(key)
    budget.open(100)
    with budget.reserve(70) as call:
        with pytest.raises(redfence.Exceeded) as exceeded:
            budget.reserve(31)
        assert exceeded.value.available == 30
        call.settle(25)
    assert budget.account().available == 75
    with budget.reserve(5):
        pass
    assert budget.account().spent == 30


def test_a_late_worker_completes_nothing(rf: redfence.Client, key: str) -> None:
    tasks = rf.tasks(key)
    assert tasks.add("one", b"\xff") and not tasks.add("one")
    slow = tasks.claim("slow", lease=0)
    other = eventually(lambda: tasks.claim("other"))
    assert slow is not None and other is not None
    assert (other.payload, other.number) == (b"\xff", 2)
    assert tasks.claim("third") is None
    with pytest.raises(redfence.StaleClaim):
        slow.complete()
    other.extend(60)
    other.complete()
    assert tasks.open_tasks() == 0


@pytest.mark.parametrize("kind", [redfence.Client, redfence.AsyncClient])
def test_memory_can_be_mocked_on_the_class(kind):
    with mock.patch.object(kind, "memory") as fake:
        assert kind().memory is fake


@pytest.mark.parametrize("name", [".", "..", "redfence:reserved-as-a-lock"])
def test_unusual_keys_are_stored(rf, name):
    assert rf.memory.update(name, lambda _: name, lock=True) == rf.memory.get(name) == name


def test_a_filled_none_is_kept(rf, key):
    assert rf.memory.get_or_fill(key, lambda: None) is None
    assert rf.memory.get_or_fill(key, lambda: "again") is None


def test_an_update_inside_its_lock_needs_the_lease(rf, key):
    with rf.lock(key) as lease:
        with pytest.raises(redfence.Rejected, match="pass lease="):
            rf.memory.update(key, lambda _: 1, lock=True)
        assert rf.memory.update(key, lambda _: 2, lease=lease) == 2


@pytest.mark.anyio
async def test_overspending_in_a_block_raises_the_first_error(arf, key):
    await arf.budget(key).open(10)
    with pytest.raises(redfence.AboveReservation):
        async with arf.budget(key).reserve(4) as reservation:
            await reservation.settle(5, in_full=False)
    assert (await arf.budget(key).account()).spent == 4


def test_dead_tasks_are_listed_retried_and_purged(rf, key):
    tasks = rf.tasks(key)
    tasks.add("failing", "input", max_attempts=1)
    tasks.claim("worker").give_back()
    assert tasks.claim("worker") is None
    assert [(dead.task, dead.payload, dead.attempts) for dead in tasks.dead()] == [("failing", b"input", 1)]
    assert tasks.retry("failing") and not tasks.retry("failing")
    tasks.claim("worker").complete()
    assert tasks.purge(3600) == 0
    assert eventually(tasks.purge) == 1
    assert tasks.add("failing")


@pytest.mark.anyio
async def test_open_tasks_are_listed_in_pages(rf: redfence.Client, key: str) -> None:
    tasks = rf.tasks(key)
    assert list(tasks.list_open()) == []
    tasks.add("a")
    tasks.claim("worker").complete()
    tasks.add("b", "text")
    before = int(time.time())
    tasks.claim("worker", 300)
    after = time.time()
    for name in ("d", "c & é"):
        tasks.add(name, b"\xff")
    listed = list(tasks.list_open(page_size=1))
    assert [(each.task, each.payload, each.claims, each.claimed, each.holder) for each in listed] == [
        ("b", b"text", 1, True, "worker"),
        ("c & é", b"\xff", 0, False, None),
        ("d", b"\xff", 0, False, None),
    ]
    assert before <= listed[0].claimed_until - 300 <= after and listed[1].claimed_until is None
    assert [each.task async for each in rf.asynchronous.tasks(key).list_open(after="b")] == ["c & é", "d"]
    with pytest.raises(redfence.Rejected, match="1 to 1000"):
        list(tasks.list_open(page_size=0))


def test_the_conversation_of_the_guide_keeps_the_messages_of_several_writers(rf: redfence.Client, key: str) -> None:
    program = (Path(__file__).parents[1] / "examples/conversation.py").read_text()
    guide: dict[str, Any] = {}
    exec(program, guide)

    def speak(name: str) -> None:
        conversation = guide["Conversation"](rf.memory, key)
        for number in range(40):
            conversation.append([name, number])

    with ThreadPoolExecutor() as pool:
        list(pool.map(speak, "abcd"))
    messages = guide["Conversation"](rf.memory, key).messages()
    assert [[number for name, number in messages if name == own] for own in "abcd"] == [list(range(40))] * 4
    assert list(rf.memory.keys(f"{key}/"))[-1].endswith("0159")

    guide["Conversation"](rf.memory, f"{key}-failed/nested").append("another conversation")
    user = guide["Conversation"](rf.memory, f"{key}-failed")
    with pytest.raises(TypeError):
        user.append(object())
    user.append("question")
    guide["Conversation"](rf.memory, f"{key}-failed").append("answer")
    assert user.messages() == ["question", "answer"]
