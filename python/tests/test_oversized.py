"""The refusal of an oversized input says what is wrong, and does not repeat that input."""

import json
import subprocess

import httpx
import pytest
from stdio_agent import agent
from support import LIMIT, eventually

import redfence
from redfence.server import binary

LONG = "€" * 100_000
SHORT_REPLY = 10_000


@pytest.fixture
def rf(tmp_path):
    with redfence.shared(directory=tmp_path) as rf:
        yield rf


@pytest.fixture
def model(rf, tmp_path):
    with agent(f"--shared={tmp_path}", "--tools=tasks,budget") as model:
        yield model


@pytest.fixture
def url():
    command = [binary(), "serve", "--embedded=3", "--listen=127.0.0.1:0", "--max-body=400000", "--stop-with-stdin"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server:
        yield server.stdout.readline().strip()


def test_an_oversized_call_is_refused_with_the_limit(rf, model):
    limit = 16 << 20
    refused = model.call("memory_edit", key="notes", append="x" * limit)
    assert refused["code"] == "rejected" and f"the maximum is {limit}" in refused["hint"]
    assert not rf.memory.read("notes").exists
    assert model.call("memory_edit", key="notes", append="x")["version"] == 1


def test_numbers_count_toward_the_size_of_a_call(model):
    refused = model.call("memory_read", key="k", text="x" * ((16 << 20) - 100), numbers=[0] * 100)
    assert "the maximum is" in refused["hint"]


def test_a_call_with_too_many_elements_is_refused_before_it_is_parsed(model):
    model.start("memory_search", filter={"a": {"$in": [{"b": 1}] * 100_000}})
    assert "too many elements" in json.loads(model.process.stdout.readline())["error"]["message"]
    assert "code" not in model.call("memory_update", key="k", value="{}," * 1_000_000, expected_version=0)


def test_a_session_holds_a_limited_number_of_locks(rf, model):
    for number in range(99):
        last = model.call("lock_acquire", resource=f"held/{number}", purpose="test")
    for number in range(10):
        model.start("lock_acquire", resource=f"parallel/{number}", purpose="test")
    answers = [json.loads(model.process.stdout.readline())["result"]["structuredContent"] for _ in range(10)]
    refusals = [answer for answer in answers if "lock_id" not in answer]
    assert ["holds 100 locks" in refusal["hint"] for refusal in refusals] == [True] * 9
    eventually(lambda: sum(rf.locked(f"parallel/{number}") for number in range(10)) == 1)
    model.call("lock_release", lock_id=last["lock_id"])
    assert "lock_id" in model.call("lock_acquire", resource="next", purpose="test")


def test_an_oversized_claim_is_refused_with_the_limit(rf, model):
    rf.budget("tokens").open(10)
    refused = model.call("budget_reserve", budget="tokens", amount=1, claim_id="1:1:q/" + "t" * 600)
    assert "at most 512 bytes" in refused["hint"]
    assert rf.budget("tokens").account().available == 10


@pytest.mark.parametrize(
    ("tool", "arguments", "explanation"),
    [
        ("lock_acquire", {"resource": "r", "purpose": LONG}, "4096 bytes"),
        ("task_add", {"queue": "q", "task": LONG}, "QUEUE/TASK"),
        ("task_list", {"queue": "q", LONG: 1}, "is unknown"),
        ("memory_read", {"key": "k", LONG: 1}, "is unknown"),
        ("task_add", {"queue": LONG, "task": "t"}, "512 bytes"),
        ("memory_search", {"filter": {"a": {f"${LONG}": 1}}}, "rejected"),
    ],
)
def test_a_tool_answers_and_logs_briefly(tool, arguments, explanation, capfd):
    with agent("--embedded=3", "--tools=tasks") as model:
        reply = str(model.call(tool, **arguments))
    assert explanation in reply and len(reply) < SHORT_REPLY
    assert len(capfd.readouterr().err) < SHORT_REPLY


@pytest.mark.parametrize(
    "call",
    [
        lambda rf: rf.memory.get(LONG),
        lambda rf: rf.memory.write(LONG, 1),
        lambda rf: rf.tasks(LONG).add("t", ""),
        lambda rf: rf.budget(LONG).open(1),
    ],
)
def test_a_name_that_no_url_can_carry_is_refused_with_the_limit(rf, call):
    with pytest.raises(redfence.Rejected, match="a key may have 512 bytes"):
        call(rf)


def test_a_route_explains_a_long_field_of_the_wrong_type(url):
    reply = httpx.post(f"{url}/v1/leases", json={"resource": "r", "ttl_ms": LONG}, timeout=LIMIT, trust_env=False)
    assert "ttl_ms" in reply.json()["detail"] and len(reply.content) < SHORT_REPLY


def test_an_oversized_call_over_http_is_a_problem_that_names_the_limit(url):
    reply = httpx.post(f"{url}/mcp", json={"params": "x" * 400_000}, timeout=LIMIT, trust_env=False)
    assert (reply.status_code, reply.headers["content-type"]) == (413, "application/problem+json")
    assert "400000 bytes" in reply.json()["detail"]
