"""Computed embeddings are derived data, which a server repairs in the background."""

import sqlite3
import subprocess
from contextlib import closing

import pytest
from embedding_models import Service, search, serving
from stdio_agent import agent
from support import eventually

from redfence import Rejected
from redfence.server import binary


@pytest.fixture
def service(monkeypatch):
    with Service() as service:
        yield service
        service.shutdown()


@pytest.fixture
def store(tmp_path):
    return f"sqlite:{tmp_path}/memory.sqlite"


def memory(store, *arguments):
    return subprocess.check_output([binary(), "memory", f"--store={store}", *arguments], text=True)


def current_model(store):
    with closing(sqlite3.connect(store.removeprefix("sqlite:"))) as database:
        return database.execute("SELECT value FROM entry WHERE key LIKE '%embeddings-model'").fetchall()


def test_an_outage_is_repaired_in_batches_past_a_refused_value_and_changes_no_version(service, store):
    with serving(store, *service.options("a-64")) as rf:
        service.status = 503
        rf.memory.write("00", "poison")
        for number in range(1, 64):
            rf.memory.write(f"{number:02}", f"topic{number} note")
        rf.memory.write("private", "secret", embedding=[])
        service.status = 200
        eventually(lambda: search(rf, "note")[1] == 2)
        assert {item.version for item in rf.memory.search()} == {1}
    assert "secret" not in service.texts() and max(len(texts) for _, texts in service.requests) > 1


@pytest.mark.parametrize("new_model", ["b-64", "b-48"])
def test_after_a_change_of_model_every_value_is_found_again_and_both_servers_rest(service, store, new_model):
    with serving(store, *service.options("a-64")) as old:
        old.memory.write("tea", "tea")
        eventually(lambda: current_model(store) == [(b"a-64",)])
        with serving(store, *service.options(new_model)) as new:
            eventually(lambda: search(new, "tea") == (["tea"], 0))
            assert search(old, "tea") == ([], 1)
            # This makes the old server run a pass.
            service.status = 401
            old.memory.write("coffee", "coffee")
            new.memory.write("milk", "milk")
            service.status = 200
            eventually(lambda: search(new, "coffee") == (["coffee"], 0))
            assert search(old, "tea") == ([], 3)


def test_a_program_keeps_its_own_embeddings_of_any_dimension(service, store):
    with serving(store, *service.options("a-64")) as rf:
        rf.memory.write("before", "tea")
        rf.memory.write("own", "text", embedding=[0.9, 0.1])
        rf.memory.write("after", "coffee")
        rf.memory.update("own", lambda _: "secret")
        assert [item.key for item in rf.memory.query([1, 0])] == ["own"]
        assert (search(rf, "tea"), search(rf, "coffee")) == ((["before"], 1), (["after"], 1))
    assert "secret" not in service.texts()


def test_older_values_are_sent_only_on_command_and_within_the_prefixes(service, store):
    with serving(store) as rf:
        rf.memory.write("notes/old", "tea")
        rf.memory.write("notes/private", "secret", embedding=[])
        rf.memory.write("customers/old", "secret")
    options = [*service.options("a-64"), "--embeddings-prefix=notes/"]
    with serving(store, *options) as rf:
        rf.memory.write("customers/new", "secret")
        rf.memory.write("notes/new", "coffee")
        assert search(rf, "query", 9) == (["notes/new"], 4)
    assert "values marked: 3" in memory(store, "embed")
    with serving(store, *options) as rf:
        eventually(lambda: search(rf, "tea") == (["notes/old"], 3))
    assert "secret" not in service.texts()


def test_neither_an_edit_nor_the_write_of_an_earlier_release_sends_a_value_that_opted_out(service, store):
    with serving(store, *service.options("a-64")) as rf:
        service.status = 401
        rf.memory.write("overwritten", "tea")
        rf.memory.write("edited", "secret", embedding=[])
    with closing(sqlite3.connect(store.removeprefix("sqlite:"))) as database, database:
        # This is all that 0.5.0 changes for an empty list of embeddings, if the value has none.
        secret = [b'"secret"']
        database.execute("UPDATE entry SET value = ?, version = version + 1 WHERE key = 'overwritten'", secret)
    service.status = 200
    with agent("--embedded=3", f"--store={store}", *service.options("a-64")) as model:
        assert "version" in model.call("memory_edit", key="edited", append="more")
    memory(store, "put", "unembedded", "coffee")
    memory(store, "embed", "--prefix=unembedded")
    with serving(store, *service.options("a-64")) as rf:
        eventually(lambda: search(rf, "coffee")[0] == ["unembedded"])
    assert not any("secret" in text for text in service.texts())


def test_an_empty_query_is_the_error_of_the_caller(service, store):
    with serving(store, *service.options("a-64")) as rf, pytest.raises(Rejected, match="must not be empty"):
        search(rf, "")


def test_an_export_keeps_computed_embeddings_and_nothing_of_a_removed_value(service, store, tmp_path):
    with serving(store, *service.options("a-64")) as rf:
        rf.memory.write("kept", "tea")
        rf.memory.write("customer-7", "coffee")
        rf.memory.remove("customer-7")
    memory(store, "export", tmp_path / "dump")
    assert "customer-7" not in (tmp_path / "dump").read_text()
    copy = f"sqlite:{tmp_path}/copy.sqlite"
    memory(copy, "import", tmp_path / "dump")
    with serving(copy, *service.options("b-48")) as rf:
        eventually(lambda: search(rf, "tea") == (["kept"], 0))


def test_the_end_of_a_note_is_found_although_the_service_cuts_texts_silently(service, store):
    whole = service.embed
    service.embed = lambda model, texts: whole(model, [text[:1100] for text in texts])
    note = "Nothing new was agreed today. " * 100
    with serving(store, *service.options("a-256"), "--embeddings-piece-bytes=8192") as rf:
        for fact in ["coffee", "tea"]:
            rf.memory.write(fact, note + fact)
    assert sorted(service.texts()) == [note + "coffee", note + "tea"]

    service.requests.clear()
    with serving(store, *service.options("a-256")) as rf:
        rf.memory.write("water", note + "water")
        assert search(rf, "water") == (["water"], 0)
        [(_, pieces), _] = service.requests
        assert "".join(pieces) == note + "water" and max(map(len, pieces)) <= 512
    assert "values marked: 0" in memory(store, "embed")
    assert "values marked: 3" in memory(store, "embed", "--again")
    with serving(store, *service.options("a-256")) as rf:
        eventually(lambda: [search(rf, fact) for fact in ["coffee", "tea"]] == [(["coffee"], 0), (["tea"], 0)])


def test_a_long_text_has_64_small_pieces_in_requests_of_32(service, store):
    note = "Nothing new was agreed today. " * 1000
    with serving(store, *service.options("a-64")) as rf:
        rf.memory.write("note", note)
    assert "".join(service.texts()) == note and max(map(len, service.texts())) <= 512
    assert [len(texts) <= 32 for _, texts in service.requests] == [True, True]


def test_a_batch_that_is_told_to_wait_is_not_sent_again_text_by_text(service, store):
    for key in ["coffee", "tea"]:
        memory(store, "put", key, key)
    memory(store, "embed")
    service.status = 429
    with serving(store, *service.options("a-64")):
        eventually(lambda: len(service.refused) >= 2)
    assert service.refused[:2] == [["coffee", "tea"]] * 2
