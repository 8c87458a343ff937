"""The example that compacts a value and a file."""

import runpy
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from support import LIMIT

import redfence

EXAMPLE = Path(__file__).parents[1] / "examples/compaction.py"
FILES = {"file": b"one\ntwo\n", "windows-file": "one\r\ntwo\r\n".encode("utf-16")}


def recipe(rf, name):
    return partial(runpy.run_path(str(EXAMPLE))[name], rf)


@pytest.fixture(params=["value", *FILES])
def memory(request, rf, server, key, tmp_path):
    """Two lines. `change` is the update of another client, which must end before its caller goes on."""
    with redfence.Client(server.url) as other, ThreadPoolExecutor() as pool:
        if request.param == "value":
            rf.memory.write(key, "one\ntwo\n")
            compact = partial(recipe(rf, "compact"), key)
            restore = partial(recipe(rf, "restore"), key)
            # This fails if it meets a holder of the lock.
            update = partial(other.memory.update, key, lock=True, wait=0)
        else:
            path = tmp_path / "MEMORY.md"
            path.write_bytes(FILES[request.param])
            compact = partial(recipe(rf, "compact_file"), path)
            restore = partial(recipe(rf, "restore_file"), path)
            update = partial(other.update_file, path, wait=0)
        yield SimpleNamespace(
            compact=compact, restore=restore, change=lambda change: pool.submit(update, change).result(LIMIT)
        )


def test_appends_end_during_the_one_run_of_the_model_and_are_kept(memory):
    inputs = []

    def model(text):
        inputs.append(text)
        assert len(inputs) == 1
        memory.change(lambda text: text + "three\n")
        memory.change(lambda text: text + "four\n")
        return "summary\n"

    memory.compact(model)
    assert inputs == ["one\ntwo\n"]
    assert memory.change(str) == "summary\nthree\nfour\n"


@pytest.mark.parametrize("replacement", ["ten", "twofold"])
def test_it_writes_nothing_if_the_old_part_has_changed(memory, replacement):
    inputs = []

    def model(text):
        inputs.append(text)
        memory.change(lambda text: text.replace("two", replacement))
        return "summary"

    assert memory.compact(model) is None
    assert len(inputs) == 1
    assert memory.change(str) == f"one\n{replacement}\n"


def test_other_agents_return_without_a_call_of_the_model(memory):
    inputs = []

    def model(text):
        inputs.append(text)
        assert len(inputs) == 1
        with ThreadPoolExecutor(5) as pool:
            assert list(pool.map(memory.compact, [model] * 5, timeout=LIMIT)) == [None] * 5
        return "sum"

    assert memory.compact(model, longer_than=5) == "sum\n"
    assert memory.compact(model, longer_than=5) is None


@pytest.mark.parametrize("summary", [None, "", " \n", []])
def test_an_empty_summary_is_refused(memory, summary):
    with pytest.raises(ValueError, match="no summary"):
        memory.compact(lambda _: summary)
    assert memory.change(str) == "one\ntwo\n"


def test_a_dropped_fact_can_be_restored(memory):
    with pytest.raises(LookupError, match="not been compacted"):
        memory.restore()
    memory.compact(lambda _: "only one")
    memory.change(lambda text: text + "three\n")
    memory.restore()
    assert memory.change(str) == "one\ntwo\nonly one\nthree\n"


def test_a_list_keeps_what_was_appended_during_the_run_of_the_model(rf, key):
    def summarize(_):
        rf.memory.update(key, lambda notes: [*notes, "Call on Friday."])
        return ["Likes hot drinks."]

    rf.memory.write(key, ["Likes tea.", "Likes coffee."])
    assert recipe(rf, "compact")(key, summarize) == ["Likes hot drinks.", "Call on Friday."]
    assert recipe(rf, "restore")(key) == ["Likes tea.", "Likes coffee.", "Likes hot drinks.", "Call on Friday."]


def test_a_model_may_change_the_list_that_it_is_given(rf, key):
    def chat(messages):
        messages[0]["seen"] = True
        messages.append({"content": "Summarize the above."})
        return [{"content": "A summary."}]

    rf.memory.write(key, [{"content": "Hello."}])
    with pytest.raises(ValueError, match="no summary"):
        recipe(rf, "compact")(key, lambda _: [""])
    assert recipe(rf, "compact")(key, chat) == [{"content": "A summary."}]
    assert recipe(rf, "restore")(key) == [{"content": "Hello."}, {"content": "A summary."}]


def test_a_summary_without_a_line_break_does_not_join_the_next_line(rf, tmp_path):
    compact_file = recipe(rf, "compact_file")
    path = tmp_path / "MEMORY.md"

    def model(text):
        assert text == "one\n\n"
        rf.update_file(path, lambda text: f"{text.rstrip()}\ntwo\n")
        return "summary"

    compact_file(path, model)
    assert not path.exists()
    path.write_text("one\n\n")
    compact_file(path, model)
    assert path.read_text() == "summary\ntwo\n"
