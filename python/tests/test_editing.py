"""What a model sees of shared values, and how it changes a part of one."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from stdio_agent import agent
from support import eventually

import redfence


@pytest.fixture
def rf(tmp_path):
    with redfence.shared(directory=tmp_path) as rf:
        yield rf


@pytest.fixture
def model(rf, tmp_path):
    with agent(f"--shared={tmp_path}", "--tools=tasks,budget", f"--project={tmp_path}") as model:
        yield model


def test_the_appends_of_several_agents_and_a_program_are_all_kept(rf, tmp_path):
    def append(name):
        with agent(f"--shared={tmp_path}") as own:
            for number in range(25):
                assert "version" in own.call("memory_edit", key="list", append=f"{name}{number}")

    rf.memory.write("list", [])
    with ThreadPoolExecutor() as pool:
        agents = [pool.submit(append, name) for name in "abc"]
        for number in range(25):
            rf.memory.update("list", lambda items, number=number: [*items, f"d{number}"])
        for running in agents:
            running.result()
    assert sorted(rf.memory.get("list")) == sorted(f"{name}{number}" for name in "abcd" for number in range(25))


def test_a_repeated_edit_is_applied_once(rf, model):
    rf.memory.write("plan", "чай")
    for _ in range(2):
        assert model.call("memory_edit", key="plan", append="milk", idempotency_key="a")["version"] == 2
        assert model.call("memory_edit", key="plan", old="чай", new="tea", idempotency_key="b")["version"] == 3
    assert model.call("memory_edit", key="plan", append="x", idempotency_key="a")["code"] == "idempotency_key_reused"
    assert model.call("memory_edit", key="plan", old="чай", new="")["code"] == "rejected"
    assert rf.memory.get("plan") == "tea\nmilk"


def test_an_edit_under_a_lost_lock_or_a_cancelled_claim_writes_nothing(rf, model):
    lock_id = model.call("lock_acquire", resource="plan", purpose="test")["lock_id"]
    model.call("task_add", queue="q", task="t")
    claim_id = model.call("task_claim", queue="q")["claim_id"]
    assert model.call("memory_edit", key="plan", append="1", json=True, lock_id=lock_id, claim_id=claim_id)["version"]
    model.call("lock_release", lock_id=lock_id)
    assert model.call("task_cancel", claim_id=claim_id)["code"] == "rejected"
    assert model.call("task_cancel", queue="q", task="t")["cancelled"]
    assert model.call("memory_edit", key="plan", append="2", lock_id=lock_id)["code"] == "lock_lost"
    assert model.call("memory_edit", key="plan", append="2", claim_id=claim_id)["code"] == "stale"
    assert rf.memory.get("plan") == [1]


def test_a_listing_ends_early_and_cuts_only_an_item_that_is_too_large_alone(rf, model):
    sizes = [2000] * 20 + [40_000, 10]
    for number, size in enumerate(sizes):
        rf.memory.raw.write(f"{number:02}", b"x" * size)
        rf.tasks("q").add(f"{number:02}", "x" * size)
    values, payloads, found, listed = [], [], {"next_offset": 0}, {"next": ""}
    while "next_offset" in found:
        found = model.call("memory_search", offset=found["next_offset"])
        values += [len(item["value"]) for item in found["items"]]
    while listed["next"] is not None:
        listed = model.call("task_list", queue="q", after=listed["next"])
        payloads += [len(task["payload"]) for task in listed["tasks"]]
    assert values == payloads == [2000] * 20 + [32768, 10]


def test_a_search_with_a_small_budget_says_how_to_get_the_rest(rf, model):
    for number in range(3):
        rf.memory.raw.write(str(number), b"x" * 1500)
    found = model.call("memory_search", max_bytes=2000)
    assert len(found["items"]) == 1 and "max_bytes" in found["hint"] and "next_offset" in found["hint"]
    assert "hint" not in model.call("memory_search")


def test_a_listing_of_tasks_with_a_small_budget_says_how_to_get_the_rest(rf, model):
    for number in range(3):
        rf.tasks("q").add(str(number), "x" * 1500)
    listed = model.call("task_list", queue="q", max_bytes=2000)
    assert len(listed["tasks"]) == 1 and "max_bytes" in listed["hint"]
    rest = model.call("task_list", queue="q", after=listed["next"])
    assert len(rest["tasks"]) == 2 and "hint" not in rest


def test_a_model_reads_text_instead_of_escapes(rf, model):
    rf.memory.write("ru", {"text": "зелёный чай"})
    assert model.call("memory_read", key="ru")["value"] == '{"text": "зелёный чай"}'


def test_a_model_is_told_of_its_slips(rf, model):
    write = {"key": "plan", "value": '{"a": 1,}', "expected_version": 0, "lock_id": "", "json": None}
    assert "memory_edit" in model.call("memory_update", **write, append=True)["hint"]
    assert "code" not in model.call("memory_update", **write)
    assert "exact name" in model.call("lock_acquire", resource="src/**", purpose="test")["hint"]


def test_a_signal_gives_a_task_back_without_an_attempt_and_a_failure_keeps_its_error(rf, model):
    rf.budget("tokens").open(100)
    for task in "ab":
        rf.tasks("q").add(task, max_attempts=1)
    claim_id = model.call("task_claim", queue="q")["claim_id"]
    model.call("budget_reserve", budget="tokens", amount=30, claim_id=claim_id)
    model.call("task_give_back", claim_id=claim_id, error="not a PDF")
    assert model.call("task_list", queue="q", dead=True)["tasks"][0]["error"] == "not a PDF"
    assert rf.budget("tokens").account().spent == 30
    model.call("task_claim", queue="q")
    model.process.terminate()
    model.process.wait()
    assert [(task.task, task.claims) for task in rf.tasks("q").list_open()] == [("b", 0)]


def test_the_overview_shows_who_is_stuck(rf):
    def overview(**params):
        return rf.transport.call("GET", "/v1/overview", params={"limit": 2, **params}).json()

    tasks, rf.name = rf.tasks("q"), "planner"
    for number in range(7):
        tasks.add(str(number), max_attempts=1)
    tasks.claim("w").complete()
    tasks.claim("w").give_back(error="not a PDF")
    for holder in ("w", "w", "w", "slow"):
        tasks.claim(holder)
    [queue] = overview()["queues"]
    assert [queue[name] for name in ("open", "claimed", "completed", "dead")] == [5, 4, 1, 1]
    assert (len(queue["claims"]), queue["dead_tasks"][0]["error"]) == (2, "not a PDF")
    assert [claim["task"] for claim in overview(filter="slow")["queues"][0]["claims"]] == ["5"]
    with rf.lock("plan"):
        [lock] = eventually(lambda: [lock for lock in overview()["locks"] if lock["agent"]])
        assert lock["agent"] == "planner"
        eventually(lambda: overview()["locks"][0]["held_ms"] > lock["held_ms"])
