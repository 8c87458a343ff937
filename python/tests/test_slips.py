"""A slip of a model or of its host gets an answer, and destroys nothing."""

import json
import subprocess

import pytest
from stdio_agent import agent
from support import LIMIT

import redfence
from redfence.server import binary

# The default tools of release 0.7.0, as compact JSON.
RELEASED_TOOL_BYTES = 8923


@pytest.fixture
def rf(tmp_path):
    with redfence.shared(directory=tmp_path) as rf:
        yield rf


@pytest.fixture
def model(rf, tmp_path):
    with agent(f"--shared={tmp_path}", "--tools=tasks,budget") as model:
        yield model


def test_an_edit_of_a_list_explains_its_items_and_escapes(rf, model):
    rf.memory.write("k", ['say "hi"'])
    assert "escapes" in model.call("memory_edit", key="k", old='say "hi"', new="x")["hint"]
    assert "added as a text" in model.call("memory_edit", key="k", append="```\n{}\n```", json=True)["hint"]


def test_whole_floats_are_integers_and_fractions_are_not(rf, model):
    rf.budget("tokens").open(100)
    version = model.call("memory_update", key="k", value="a", expected_version=0.0, ttl_s=600.0)["version"]
    assert "code" not in model.call("memory_update", key="k", value="tea", expected_version=float(version))
    assert model.call("memory_read", key="k", offset=1.0, max_bytes=4e0)["value"] == "ea"
    read = model.call("memory_read", key="k", offset=0.0)
    assert read["value"] == "tea"
    assert "lock_id" in model.call("lock_acquire", resource="plan", purpose="edit", wait_s=5.0)
    assert "code" not in model.call("budget_reserve", budget="tokens", amount=10.0)
    assert model.call("task_add", queue="q", task="t", max_attempts=3.0)["added"]
    claim = model.call("task_claim", queue="q", wait_s=1.0)["claim_id"]
    results = [{"key": "k", "value": "coffee", "expected_version": float(read["version"])}]
    assert model.call("task_complete", claim_id=claim, results=results)["completed"]
    for version in (2.5, -1.0, 1e300):
        refusal = model.call("memory_update", key="k", value="tea", expected_version=version)
        assert (refusal["code"], refusal["argument"]) == ("rejected", "expected_version")


@pytest.mark.parametrize("id_is_last", [False, True])
@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (rb'"done \ud83d"', "surrogate"),
        (rb'"\ude00"', "surrogate"),
        (b'"\xff"', "JSON"),
        (b"NaN", "JSON"),
        (None, "bytes"),
    ],
)
def test_a_request_that_cannot_be_parsed_is_answered(rf, model, text, problem, id_is_last):
    text = text or b'"' + b"x" * (64 << 20) + b'"'
    call = b'"method":"tools/call","params":{"name":"memory_edit","arguments":{"key":"k","append":%s}}' % text
    fields = [b'"jsonrpc":"2.0","id":"slip"', call]
    model.process.stdin.buffer.write(b"no request\n{%s}\n" % b",".join(reversed(fields) if id_is_last else fields))
    model.start("memory_read", key="k")
    answer, read = (json.loads(model.process.stdout.readline()) for _ in range(2))
    assert answer.get("id") == "slip" and problem in answer["error"]["message"], answer
    assert read["result"]["structuredContent"]["version"] == 0


def test_a_queue_without_tasks_may_be_misspelt(rf, model):
    rf.tasks("jobs").add("later", delay=3600)
    assert "check its name" in model.call("task_claim", queue="job")["hint"]
    assert model.call("task_claim", queue="jobs")["hint"] == "No task is free now."


def test_the_default_tools_have_grown_by_at_most_a_tenth(tmp_path):
    with agent(f"--shared={tmp_path}") as model:
        tools = model._ask("tools/list", {})["tools"]
    assert len(json.dumps(tools, separators=(",", ":"))) <= RELEASED_TOOL_BYTES * 1.1


@pytest.mark.parametrize(
    ("allowed", "cause"),
    [
        ("*.md", "pattern"),
        ("A.md,B.md", "list"),
        ("~/A.md", "~"),
        ("notes/A.md", "directory does not exist"),
        ("new.md", None),
        ("a,[b].md", None),
    ],
)
def test_an_allowed_path_that_reaches_nothing_is_explained(tmp_path, allowed, cause):
    (tmp_path / "a,[b].md").touch()
    command = [binary(), "mcp", "--embedded=3", f"--project={tmp_path}", f"--allow-path={allowed}"]
    errors = subprocess.run(command, input="", capture_output=True, text=True, timeout=LIMIT).stderr
    warnings = [line for line in errors.splitlines() if "reaches no file" in line]
    assert [cause in warning for warning in warnings] == ([True] if cause else [])
