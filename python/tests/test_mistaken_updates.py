"""An update's function that has changed its argument, and returns something else, erases nothing."""

import json
import math

import pytest
from stdio_agent import agent

import redfence


@pytest.fixture(params=["update", "locked", "update_all", "updates"])
def update(request, rf, key):
    def complete(change):
        rf.tasks("mistakes").add(key)
        with rf.tasks("mistakes").claim("me") as claim:
            try:
                claim.complete(updates={key: change})
            except TypeError:
                claim.complete()
                raise

    return {
        "update": lambda change: rf.memory.update(key, change),
        "locked": lambda change: rf.memory.update(key, change, lock=True),
        "update_all": lambda change: rf.memory.update_all([key], lambda old: {key: change(old[key])}),
        "updates": complete,
    }[request.param]


MISTAKES = [("text", lambda _: None), (["a", "b"], list.pop), ({"a": [1]}, lambda old: old.pop("a"))]


@pytest.mark.parametrize(("old", "change"), MISTAKES)
def test_a_value_keeps_its_kind(rf, key, update, old, change):
    rf.memory.write(key, old)
    with pytest.raises(TypeError, match="return the new value"):
        update(change)
    assert rf.memory.get(key) == old


def test_an_unchanged_none_stores_nothing_and_a_tuple_is_a_list(rf, key, update):
    update(lambda old: old)
    assert rf.memory.read(key).version == 0
    rf.memory.write(key, None)
    rf.memory.update(key, lambda old: old)
    rf.memory.write(key, [1])
    assert rf.memory.update(key, lambda old: (*old, 2)) == (1, 2)


def test_other_calls_store_any_kind(rf, key):
    assert rf.memory.get_or_fill(key, lambda: None) is None
    assert rf.memory.read(key).exists
    rf.memory.write(key, [1])
    rf.memory.raw.update(key, lambda _: b"{}")
    rf.memory.of(dict[str, int] | None).update(key, lambda _: None)
    assert rf.memory.raw.get(key) == b"null"


def test_a_json_file_keeps_its_kind(rf, tmp_path):
    file = tmp_path / "turns.json"
    file.write_text('["a", "b"]')
    with pytest.raises(TypeError, match="whole list"):
        rf.update_file(file, list.pop, format="json")
    assert json.loads(file.read_text()) == ["a", "b"]


def test_a_model_does_not_break_a_list_with_nan(tmp_path):
    with redfence.shared(directory=tmp_path) as rf, agent(f"--shared={tmp_path}") as model:
        rf.memory.write("k", [math.inf])
        assert "NaN" in model.call("memory_edit", key="k", append="1")["hint"]
        version = model.call("memory_read", key="k")["version"]
        assert model.call("memory_update", key="k", value="prose", expected_version=version)["code"] == "rejected"
        model.call("memory_update", key="k", value="[Infinity, 1]", expected_version=version)
        assert rf.memory.get("k") == [math.inf, 1]
