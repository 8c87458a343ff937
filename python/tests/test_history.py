"""What a model or an update erases can be listed, restored and erased."""

import json
import subprocess
import time

import pytest
from harness.servers import Backend
from stdio_agent import agent
from support import LIMIT, eventually

import redfence
from redfence.server import binary


def cli(*arguments):
    return subprocess.run([binary(), *map(str, arguments)], capture_output=True, text=True, timeout=LIMIT, check=False)


def replace(model, key, text, **options):
    version = model.call("memory_read", key=key)["version"]
    answer = model.call("memory_update", key=key, value=text, expected_version=version, **options)
    assert "code" not in answer


def erased(rf, key):
    return [record.old for record in rf.memory.history(key)]


@pytest.fixture
def model(nodes, store_url):
    with agent("--nodes", nodes, "--store", store_url, "--tools=tasks") as model:
        yield model


@pytest.mark.parametrize("kind", ["sqlite", "redis", "postgres"])
def test_an_operator_finds_the_writer_and_restores_the_note(request, stack, nodes, key, kind):
    if kind == "postgres":
        store = Backend(stack, "durable-postgres").url
    else:
        store = request.getfixturevalue({"sqlite": "store_url", "redis": "redis_store"}[kind])
    model = stack.enter_context(agent("--nodes", nodes, "--store", store))
    rf = stack.enter_context(redfence.local(nodes=nodes, store=store))
    replace(model, key, "likes tea")
    replace(model, key, "rubbish", agent="writer-2")

    listed = json.loads(cli("--json", "memory", "history", key, "--store", store).stdout)
    [record] = listed["records"]
    assert (record["agent"], record["old"]) == ("writer-2", "likes tea")
    assert abs(record["time_ms"] / 1000 - time.time()) < LIMIT
    restore = ["memory", "restore", key, record["version"], "--store", store, "--if-version"]
    assert cli(*restore, record["version"]).returncode == 1
    assert cli(*restore, listed["version"]).returncode == 0
    assert rf.memory.raw.get(key) == b"likes tea"
    assert erased(rf, key) == ["rubbish", "likes tea"]

    assert "rubbish" not in json.dumps(model.call("memory_search", text="rubbish"))
    assert list(rf.memory.keys(key)) == [key]
    rf.memory.remove(key)
    assert erased(rf, key) == []


def test_an_edit_records_its_passages_and_an_insertion_nothing(rf, model, key):
    replace(model, key, "likes tea, 5 cups")
    model.call("memory_edit", key=key, append="lives in Oslo")
    model.call("memory_edit", key=key, old="likes", new="really likes")
    replace(model, key, "Ann " + model.call("memory_read", key=key)["value"])
    assert erased(rf, key) == []

    model.call("memory_edit", key=key, old="tea", new="coffee")
    model.call("memory_edit", key=key, old="5", new="50")
    records = rf.memory.history(key)
    assert [(one.kind, one.old, one.new) for one in records] == [("passage", "5", "50"), ("passage", "tea", "coffee")]
    with pytest.raises(redfence.Rejected, match="no whole value"):
        rf.memory.restore(key, records[0].version, expected=rf.memory.raw.read(key).version)


def test_a_result_records_what_it_replaces(rf, model, key):
    rf.memory.write(key, "old")
    rf.tasks("history").add("t")
    claim = model.call("task_claim", queue="history")["claim_id"]
    model.call("memory_read", key=key, claim_id=claim)
    assert model.call("task_complete", claim_id=claim, results=[{"key": key, "value": "new"}])["completed"]
    assert erased(rf, key) == ['"old"']


@pytest.mark.parametrize("options", [{}, {"lock": True}])
def test_an_update_records_only_on_request(rf, key, options):
    rf.memory.write(key, ["a"])
    rf.memory.update(key, lambda _: ["b"], **options)
    rf.memory.update(key, lambda old: [*old, "c"], history=True, **options)
    assert erased(rf, key) == []
    rf.memory.update(key, lambda _: ["d"], history=True, **options)
    rf.memory.update_all([key], lambda _: {key: ["e"]}, history=True)
    records = rf.memory.history(key)
    assert [(json.loads(record.old), record.agent) for record in records] == [(["d"], "test"), (["b", "c"], "test")]

    with pytest.raises(redfence.Conflict):
        rf.memory.restore(key, records[1].version, expected=records[0].version)
    rf.memory.restore(key, records[1].version, expected=rf.memory.read(key).version)
    rf.memory.erase_history(key)
    assert (rf.memory.get(key), erased(rf, key)) == (["b", "c"], [])


def test_a_repeated_restore_is_confirmed_after_it_has_evicted_its_record(rf, key):
    for number in range(33):
        rf.memory.update(key, lambda _, number=number: f"text {number}", history=True)
    assert [rf.memory.restore(key, 1, expected=33, idempotency_key=key) for _ in range(2)] == [34, 34]
    assert rf.memory.get(key) == "text 0"


def test_a_blind_write_cannot_have_a_history(rf, key):
    with pytest.raises(redfence.Rejected, match="If-Match"):
        rf.transport.call("PUT", "/v1/entries/blind", json={"value": "1", "history": True})


def test_a_short_expiry_records_the_value(rf, model, key):
    replace(model, key, "a fact")
    replace(model, key, "a fact", ttl_s=1)
    eventually(lambda: rf.memory.raw.get(key) is None)
    [record] = rf.memory.history(key)
    rf.memory.restore(key, record.version, expected=rf.memory.raw.read(key).version)
    assert rf.memory.raw.get(key) == b"a fact"


def test_a_value_that_is_too_large_is_listed_without_its_text(rf, key):
    rf.memory.raw.write(key, b"a" * (16 << 20))
    rf.memory.raw.update(key, lambda _: b"b", history=True)
    [record] = rf.memory.history(key)
    assert (record.kind, record.old, rf.memory.raw.get(key)) == ("too_large", None, b"b")


@pytest.mark.parametrize(
    "remove",
    [
        lambda rf, key, store: rf.memory.remove(key, expected=2),
        lambda rf, key, store: rf.transport.call(
            "POST", "/v1/transactions", json={"expected": {key: 2}, "remove": [key]}
        ),
        lambda rf, key, store: cli("memory", "forget", key, "--store", store).check_returncode(),
        lambda rf, key, store: cli("memory", "history", key, "--store", store, "--erase").check_returncode(),
    ],
)
def test_a_removal_erases_the_history_of_its_key_alone(rf, store_url, key, remove):
    for name in key, f"{key}/value":
        rf.memory.write(name, "secret")
        rf.memory.update(name, lambda _: "redacted", history=True)
    remove(rf, key, store_url)
    assert (erased(rf, key), erased(rf, f"{key}/value")) == ([], ['"secret"'])


@pytest.mark.parametrize(("period", "records"), [("0", 0), ("7d", 1)])
def test_the_period_can_be_zero_and_no_export_has_the_history(tmp_path, period, records):
    store = f"sqlite:{tmp_path}/store"
    with agent("--embedded=3", "--store", store, "--history", period) as model:
        replace(model, "k", "secret")
        replace(model, "k", "redacted")
    assert len(json.loads(cli("--json", "memory", "history", "k", "--store", store).stdout)["records"]) == records
    cli("memory", "export", tmp_path / "dump", "--store", store).check_returncode()
    dump = (tmp_path / "dump").read_text()
    assert "redacted" in dump and "secret" not in dump and "history" not in dump


@pytest.mark.parametrize("rights", [["read"], ["write"]])
def test_the_history_needs_both_rights(tmp_path, rights):
    tokens = tmp_path / "tokens.json"
    tokens.write_text(json.dumps([{"name": "ann", "token": "a" * 32, "rights": rights}]))
    tokens.chmod(0o600)
    command = [binary(), "serve", "--embedded=3", f"--tokens={tokens}", "--listen=127.0.0.1:0", "--stop-with-stdin"]
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server,
        redfence.Client(server.stdout.readline().strip(), token="a" * 32) as rf,
    ):
        for call in rf.memory.history, rf.memory.erase_history, lambda key: rf.memory.restore(key, 1, expected=1):
            with pytest.raises(redfence.Rejected) as refusal:
                call("k")
            assert refusal.value.problem["code"] == "forbidden"
