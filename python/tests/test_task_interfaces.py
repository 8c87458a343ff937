"""A task's status, attempts and a budget's protection, for a model and on the command line."""

import json
import subprocess

import pytest
from stdio_agent import agent

import redfence
from redfence.server import binary


@pytest.fixture
def rf(tmp_path):
    with redfence.shared(directory=tmp_path) as rf:
        yield rf


@pytest.fixture
def model(rf, tmp_path):
    with agent(f"--shared={tmp_path}", "--tools=tasks,budget") as model:
        yield model


def test_a_model_follows_a_task_and_gives_it_back_without_an_attempt(rf, model):
    def status():
        read = model.call("task_read", queue="q", task="t")
        return read["state"], read.get("attempts"), read.get("error")

    assert status() == ("unknown", None, None)
    rf.tasks("q").add("t", max_attempts=1)
    first = model.call("task_claim", queue="q")
    model.call("task_give_back", claim_id=first["claim_id"], error="rate limit", use_attempt=False)
    assert status() == ("waiting", 0, "rate limit")
    second = model.call("task_claim", queue="q", claim_s=300)
    assert (first["attempt"], second["attempt"], second["number"]) == (1, 1, 2)
    model.call("task_complete", claim_id=second["claim_id"])
    assert status() == ("completed", 1, None)


def test_no_tool_replaces_a_budget(rf, model):
    rf.budget("tokens").open(1000)
    rf.tasks("q").add("t")
    claim_id = model.call("task_claim", queue="q")["claim_id"]
    for refusal in [
        model.call("memory_edit", key="tokens", old="1000", new="9000"),
        model.call("memory_update", key="tokens", value="0", expected_version=rf.memory.read("tokens").version),
        model.call("task_complete", claim_id=claim_id, results=[{"key": "tokens", "value": "0"}]),
    ]:
        assert refusal["code"] == "rejected" and "is a budget" in refusal["hint"]
    assert rf.budget("tokens").account().limit == 1000
    rf.memory.write("list", [1, 2, {}])
    result = {"key": "list", "value": "[]", "expected_version": model.call("memory_read", key="list")["version"]}
    assert model.call("task_complete", claim_id=claim_id, results=[result])["completed"]


def test_the_command_prints_a_status(rf, tmp_path):
    rf.tasks("q").add("t", max_attempts=1)
    rf.tasks("q").claim("w").give_back(error="not a PDF")
    command = [binary(), "memory", f"--shared={tmp_path}", "task-status", "q"]
    assert subprocess.check_output([*command, "t"], text=True) == "state: dead\nattempts: 1\nlast error: not a PDF\n"
    printed = json.loads(subprocess.check_output([*command, "t", "--json"]))
    assert (printed["state"], printed["attempts"], printed["error"]) == ("dead", 1, "not a PDF")
    assert subprocess.run([*command, "missing"], capture_output=True).returncode == 1


def test_a_reservation_refuses_a_claim_that_no_task_can_have(rf):
    rf.budget("tokens").open(1000)
    rf.tasks("q").add("t")
    claim = rf.tasks("q").claim("w")
    with pytest.raises(redfence.Rejected, match="lease_id of a claim.* at most 512 bytes"):
        rf.budget("tokens")._reserve(1, 0, None, claim.id + "YWFh" * 100_000)
