"""A model cannot erase what it has not seen."""

import json

import pytest
from stdio_agent import agent

import redfence

NOTE = "".join(f"fact {number}\n" for number in range(5000))
BINARY = "café".encode("latin-1")


@pytest.fixture
def rf(tmp_path):
    with redfence.shared(directory=tmp_path) as rf:
        yield rf


@pytest.fixture
def model(rf, tmp_path):
    with agent(f"--shared={tmp_path}", "--tools=tasks") as model:
        yield model


@pytest.fixture
def claim(rf, model):
    rf.tasks("q").add("t")
    return model.call("task_claim", queue="q")["claim_id"]


@pytest.fixture(params=["update", "result", "result with a version"])
def replace(request, rf, model):
    """Reads "k", or passes the version of a result that was `shown`, and replaces it. Returns the answer.

    A refused result is tried again under the same claim.
    """
    claims = []

    def call(text, shown=None, **options):
        if request.param == "update":
            version = (shown or model.call("memory_read", key="k"))["version"]
            return model.call("memory_update", key="k", value=text, expected_version=version, **options)
        if not claims:
            rf.tasks("q").add(str(rf.memory.raw.read("k").version))
            claims.append(model.call("task_claim", queue="q")["claim_id"])
        if request.param != "result" or shown:
            options["expected_version"] = (shown or model.call("memory_read", key="k"))["version"]
        else:
            model.call("memory_read", key="k", claim_id=claims[0])
        answer = model.call("task_complete", claim_id=claims[0], results=[{"key": "k", "value": text, **options}])
        if "completed" in answer:
            claims.clear()
        return answer

    return call


@pytest.mark.parametrize("shown_by", ["search", "read", "conflict"])
def test_a_part_does_not_replace_the_whole(rf, model, replace, shown_by):
    rf.memory.raw.write("k", NOTE.encode())
    if shown_by == "search":
        [part] = model.call("memory_search")["items"]
    elif shown_by == "read":
        part = model.call("memory_read", key="k", max_bytes=200)
    else:
        part = model.call("memory_update", key="k", value="new", expected_version=0)
    assert (part["truncated"], part["bytes"]) == (True, len(NOTE))
    guessed_rest = model.call("memory_read", key="k", offset=len(part["value"]))
    assert part["value"] + guessed_rest["value"] == NOTE
    for shown in part, guessed_rest:
        for text in part["value"].upper(), NOTE * 2:
            assert "follow each next_offset" in replace(text, shown)["hint"]
    assert rf.memory.raw.get("k") == NOTE.encode()

    rest = model.call("memory_read", key="k", offset=part["next_offset"])
    assert "code" not in replace("new", rest)
    assert rf.memory.raw.get("k") == b"new"


def test_parts_of_two_versions_prove_neither(rf, model, replace):
    rf.memory.raw.write("k", NOTE.encode())
    part = model.call("memory_read", key="k", max_bytes=200)
    rf.memory.raw.write("k", NOTE.upper().encode())
    rest = model.call("memory_read", key="k", offset=part["next_offset"])
    assert "from offset 0" in rest["hint"]
    assert replace("new", rest)["code"] == "rejected"


@pytest.mark.parametrize("shown_by", ["search", "conflict", "replacement"])
def test_any_result_with_the_whole_value_proves_it(rf, model, replace, shown_by):
    if shown_by == "replacement":
        rf.memory.write("k", 7)
        version = model.call("memory_read", key="k")["version"]
        shown = model.call("memory_update", key="k", value="plain text", expected_version=version)
    else:
        rf.memory.write("k", "old")
        shown = model.call("memory_update", key="k", value="new", expected_version=0)
    if shown_by == "search":
        [shown] = model.call("memory_search")["items"]
    assert "code" not in replace("new", shown)
    assert replace("late", shown)["code"] == "conflict"
    assert rf.memory.get("k") == "new"


def test_a_proof_is_that_of_one_key(rf, model, replace):
    for key in "j", "k":
        rf.memory.write(key, "same")
    assert replace("new", model.call("memory_read", key="j"))["code"] == "conflict"
    assert rf.memory.get("k") == "same"


def test_a_part_does_not_replace_a_whole_that_another_agent_has_read_before(rf, model, claim):
    rf.memory.raw.write("k", NOTE.encode())
    model.call("memory_read", key="k")
    part = model.call("memory_read", key="k", max_bytes=200, claim_id=claim)
    results = [{"key": "k", "value": part["value"]}]
    assert "not read whole" in model.call("task_complete", claim_id=claim, results=results)["hint"]


def test_a_part_under_a_lock_authorizes_no_result(rf, model, claim):
    rf.memory.raw.write("k", NOTE.encode())
    lock = model.call("lock_acquire", resource="k", purpose="test")["lock_id"]
    part = model.call("memory_read", key="k", max_bytes=200, lock_id=lock)
    completion = {"claim_id": claim, "lock_id": lock, "results": [{"key": "k", "value": "new"}]}
    assert "not read whole" in model.call("task_complete", **completion)["hint"]
    model.call("memory_read", key="k", offset=part["next_offset"], lock_id=lock)
    assert model.call("task_complete", **completion)["completed"]


def test_the_version_of_an_edit_replaces_nothing(rf, model, replace):
    rf.memory.raw.write("k", NOTE.encode())
    model.call("memory_read", key="k")
    assert replace("new", model.call("memory_edit", key="k", append="last"))["code"] == "rejected"


def test_a_removed_value_has_no_rest(rf, model):
    rf.memory.raw.write("k", NOTE.encode())
    model.call("memory_search")
    rf.memory.remove("k")
    assert "code" not in model.call("memory_update", key="k", value="new", expected_version=2)


def test_a_refusal_names_every_unread_key_and_leaves_the_claim_and_the_lock(rf, model, claim):
    for key in "a", "b", "removed":
        rf.memory.write(key, "old")
    rf.memory.remove("removed")
    ids = {"claim_id": claim, "lock_id": model.call("lock_acquire", resource="a", purpose="test")["lock_id"]}
    keys = ["new", "removed", "a", "b"]
    results = [{"key": key, "value": '"own"'} for key in keys]
    refusal = model.call("task_complete", results=results, **ids)
    assert (refusal["code"], refusal["unread"]) == ("conflict", ["a", "b"])
    assert "memory_read with this key and your claim_id and lock_id" in refusal["hint"]
    assert [rf.memory.get(key) for key in keys] == [None, None, "old", "old"]

    for key in refusal["unread"]:
        model.call("memory_read", key=key, **ids)
    assert model.call("task_complete", results=results, **ids)["completed"]
    assert [rf.memory.get(key) for key in keys] == ["own"] * 4


def test_an_ended_claim_is_not_told_to_read(rf, model, claim):
    rf.memory.write("k", "another's result")
    rf.tasks("q").cancel("t")
    assert model.call("task_complete", claim_id=claim, results=[{"key": "k", "value": "own"}])["code"] == "stale"


@pytest.mark.parametrize(("old", "other"), [(["x"], "{}"), ({"x": 1}, "[]")])
def test_only_its_own_kind_replaces_a_list_or_an_object(rf, replace, old, other):
    rf.memory.write("k", old)
    same = json.dumps(type(old)())
    for text in [other, "42", "a note", f"Here it is: {same}", f"```json\n{same}\n```", same[0], json.dumps(same)]:
        for as_json in False, True:
            assert replace(text, json=as_json)["code"] == "rejected", text
            assert rf.memory.get("k") == old
    assert "code" not in replace(same)
    assert rf.memory.get("k") == type(old)()


def test_text_over_other_json_is_stored_as_a_json_string(rf, replace):
    for old, text, stored in [
        (b'"x"', "[ ] a note", b'"[ ] a note"'),
        (b"7", "a note", b'"a note"'),
        (b"null", "[1]", b"[1]"),
        (b"[ ] plain", "[x] plain", b"[x] plain"),
    ]:
        rf.memory.raw.write("k", old)
        assert "hint" not in replace(text)
        assert rf.memory.raw.get("k") == stored


@pytest.mark.parametrize("later", [[], NOTE])
@pytest.mark.parametrize("tool", ["memory_update", "task_complete"])
def test_a_repeated_write_is_confirmed_whatever_its_key_has_become(rf, model, claim, tool, later):
    rf.memory.write("k", 7)
    write = {"key": "k", "value": "a note", "expected_version": model.call("memory_read", key="k")["version"]}
    call = write if tool == "memory_update" else {"claim_id": claim, "results": [write]}
    first = model.call(tool, **call, idempotency_key="once")
    assert rf.memory.get("k") == "a note"
    rf.memory.write("k", later)
    model.call("memory_search")
    assert model.call(tool, **call, idempotency_key="once") == first
    assert rf.memory.get("k") == later


def test_binary_data_is_reported_without_a_text(rf, model):
    rf.memory.raw.write("k", BINARY)
    rf.tasks("q").add("t", BINARY)
    for answer in [
        model.call("memory_read", key="k"),
        model.call("memory_search")["items"][0],
        model.call("memory_update", key="k", value="new", expected_version=0),
        model.call("task_list", queue="q")["tasks"][0],
        model.call("task_read", queue="q", task="t"),
        model.call("task_claim", queue="q"),
    ]:
        assert (answer["binary"], answer["bytes"]) == (True, len(BINARY))
        assert not {"value", "payload"} & answer.keys()


def test_binary_data_is_not_replaced(rf, model, replace):
    rf.memory.raw.write("k", BINARY)
    assert "is binary" in replace("café", model.call("memory_read", key="k"))["hint"]
    assert rf.memory.raw.get("k") == BINARY


def test_json_with_a_byte_order_mark_is_json(rf, model, replace):
    rf.memory.raw.write("k", '["a"]'.encode("utf-8-sig"))
    assert model.call("memory_read", key="k")["value"] == '["a"]'
    assert replace("prose")["code"] == "rejected"
    model.call("memory_edit", key="k", append="b")
    assert rf.memory.get("k") == ["a", "b"]
