"""`RedfenceStore` against LangGraph's own store, and on data of the previous release."""

import asyncio
import math
import random
import sqlite3
import threading
from contextlib import closing
from datetime import datetime, timezone
from pathlib import Path

import pytest
from graphs import approval, graph, sqlite_saver, thread, turn
from langchain_core.messages import AIMessage
from langchain_core.tools import tool
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from langgraph.store.base import InvalidNamespaceError, PutOp
from langgraph.store.memory import InMemoryStore
from langgraph.types import Command
from support import LIMIT, done, elsewhere, eventually

import redfence
from redfence._sync.transport import path
from redfence.langgraph import FencedSaver, RedfenceStore, exclusive

pytestmark = pytest.mark.filterwarnings("ignore::redfence.SharingWarning")

DOCS = ("docs",)


def embed(texts):
    return [[generator.gauss(0, 1) for _ in range(8)] for generator in map(random.Random, texts)]


INDEX = {"dims": 8, "embed": embed, "fields": ["text", "notes[*]"]}


@pytest.fixture(scope="module")
def rf(tmp_path_factory):
    """A server of its own, because a store has one embedding dimension."""
    with redfence.local(store=f"sqlite:{tmp_path_factory.mktemp('store')}/memory") as client:
        yield client


@pytest.fixture
def store(rf, key):
    return RedfenceStore(rf, prefix=f"{key}/", index=INDEX)


def keys(items):
    return [item.key for item in items]


def test_semantic_search_matches_langgraphs_store(store):
    reference = InMemoryStore(index=INDEX)
    for each in (store, reference):
        each.batch(
            PutOp((*DOCS, str(n % 2)), str(n), {"text": f"text {n}", "notes": [f"a{n}", f"b{n}"], "n": n})
            for n in range(12)
        )
        each.put(DOCS, "unindexed", {"text": "hidden", "n": 0}, index=False)
        each.put(DOCS, "title", {"text": "other", "title": "b3 again", "n": 9}, index=["title"])
        each.put(("docs2",), "outside", {"text": "b3", "n": 9})
        each.delete((*DOCS, "0"), "4")
    for options in ({"limit": 20}, {"limit": 3, "offset": 2}, {"filter": {"n": {"$gte": 7}}, "limit": 4}):
        found, expected = (each.search(DOCS, query="b3", **options) for each in (store, reference))
        assert keys(found) == keys(expected)
        assert [item.score for item in found] == pytest.approx([item.score for item in expected], abs=1e-5)
    for options in ({}, {"prefix": ("docs", "*")}, {"prefix": ("*", "1")}, {"max_depth": 1, "offset": 1}):
        assert store.list_namespaces(**options) == reference.list_namespaces(**options)


def test_embeddings_follow_the_value(store):
    store.put(DOCS, "a", {"text": "old"})
    store.update(DOCS, "a", lambda value: {"text": "new"})
    assert store.search(DOCS, query="new")[0].score == pytest.approx(1, abs=1e-5)
    store.put(DOCS, "a", {"text": "new"}, index=False)
    assert store.search(DOCS, query="new")[0].score is None


@pytest.mark.anyio
async def test_an_async_model_is_supported(rf, key):
    async def aembed(texts):
        return embed(texts)

    store = RedfenceStore(rf, prefix=f"{key}/", index={**INDEX, "embed": aembed})
    await store.aput(DOCS, "a", {"text": "x"})
    await asyncio.gather(*(store.aupdate(DOCS, "a", lambda value: {"text": value["text"] + "x"}) for _ in range(3)))
    assert (await store.asearch(DOCS, query="xxxx"))[0].score == pytest.approx(1, abs=1e-5)


def test_filters(store):
    noon = datetime(2025, 1, 1, 12, tzinfo=timezone.utc)
    store.put(DOCS, "a", {"n": 9, "user": {"age": 30, "role": "admin"}, "tags": ["x"], "at": noon})
    store.put(DOCS, "b", {"n": 10, "user": {"age": 40}, "file.name": "b"})
    store.put(DOCS, "c", {"n": "text"})
    for filter, expected in [
        ({"n": {"$gt": 9}}, "b"),
        ({"n": {"$lt": math.inf}}, "ab"),
        ({"n": math.nan}, ""),
        ({"n": {"$ne": math.nan}}, "abc"),
        ({"n": {"$in": [9, "text"]}}, "ac"),
        ({"n": {"$nin": [9]}}, "bc"),
        ({"user": {"role": "admin"}}, "a"),
        ({"user.age": {"$gte": 30}, "user.role": None}, "b"),
        ({"file.name": "b"}, "b"),
        ({"tags": ("x",)}, "a"),
        ({"at": {"$lte": noon}}, "a"),
    ]:
        assert sorted(keys(store.search(DOCS, filter=filter))) == list(expected), filter


def test_an_update_that_returns_nothing_is_explained(store):
    store.put(("users",), "ann", {"seen": 1})
    with pytest.raises(TypeError, match="returned None"):
        store.update(("users",), "ann", lambda item: item.update(seen=2))
    assert store.get(("users",), "ann").value == {"seen": 1}


def test_an_item_with_infinity_can_be_updated(store):
    store.put(DOCS, "a", {"tries": 1, "best": math.inf})
    store.update(DOCS, "a", lambda value: {**value, "tries": 2})
    assert [item.value for item in store.search(DOCS)] == [{"tries": 2, "best": math.inf}]


def test_the_newest_item_comes_first(store):
    for name in "abc":
        store.put(DOCS, name, {})
    # Writes within one tick of the store's clock are ordered by key.
    eventually(lambda: store.put(DOCS, "b", {}) or keys(store.search(DOCS, limit=1)) == ["b"])


def test_items_can_be_ordered_by_key(rf: redfence.Client, key: str) -> None:
    store = RedfenceStore(rf, prefix=f"{key}/", index=INDEX, order="key")
    for name in "caebfd":
        store.put(DOCS, name, {"text": name, "wanted": name != "b"})
    assert keys(store.search(DOCS)) == list("abcdef")
    assert keys(store.search(DOCS, limit=2, offset=1)) == list("bc")
    assert keys(store.search(DOCS, filter={"wanted": True}, limit=3, offset=1)) == list("cde")
    assert keys(store.search(DOCS, query="e", limit=1)) == ["e"]
    with pytest.raises(ValueError, match="order must be"):
        RedfenceStore(rf, order="oldest")


def test_items_expire(rf, key):
    store = RedfenceStore(rf, prefix=f"{key}/", ttl={"default_ttl": 0.001, "refresh_on_read": False})
    store.put(DOCS, "permanent", {}, ttl=None)
    store.update(("brief",), "updated", lambda value: {})
    store.put(("brief",), "put", {})
    eventually(lambda: store.get(("brief",), "put") is None)
    assert keys(store.search(())) == ["permanent"]
    assert store.list_namespaces() == [DOCS]


def test_reads_refresh_the_ttl_on_request(rf, key, store):
    def entry():
        return rf.transport.call("POST", "/v1/search", json={"prefix": f"{key}/"}).json()["items"][0]

    store.put(DOCS, "a", {}, ttl=60)
    store.update(DOCS, "a", lambda value: {"n": 1})
    first = entry()
    assert first["ttl_ms"] == 3_600_000
    assert store.get(DOCS, "a", refresh_ttl=False) and store.search(DOCS, refresh_ttl=False)
    assert entry() == first
    eventually(lambda: store.get(DOCS, "a") and entry()["expires_at_ms"] > first["expires_at_ms"])
    second = entry()
    eventually(lambda: store.search(DOCS) and entry()["expires_at_ms"] > second["expires_at_ms"])


def test_mistakes_are_reported(rf, store):
    with pytest.warns(UserWarning, match="index=") as warned:
        RedfenceStore(rf).search(DOCS, query="anything")
    assert warned[0].filename == __file__
    with pytest.raises(ValueError, match="operator"):
        store.search(DOCS, filter={"n": {"$near": 1}})
    with pytest.raises(ValueError, match="minutes"):
        store.put(DOCS, "a", {}, ttl=-1)
    with pytest.raises(ValueError, match="dims is 3"):
        RedfenceStore(rf, index={**INDEX, "dims": 3}).put(DOCS, "a", {"text": "x"})


def test_data_of_release_efecec4_opens(tmp_path):
    for dump in Path(__file__).with_name("langgraph_efecec4").glob("*.sql"):
        with closing(sqlite3.connect(tmp_path / dump.stem)) as database:
            database.executescript(dump.read_text())
    with redfence.local(store=f"sqlite:{tmp_path}/memory") as rf:
        saver = FencedSaver(sqlite_saver(tmp_path / "checkpoints"), rf)
        assert exclusive(graph(saver), rf).invoke(turn("new"), thread("finished")) == turn("old", "new")
        assert approval(saver).invoke(Command(resume="yes"), thread("waiting")) == turn("yes")
        saver.delete_thread("waiting")
        assert list(rf.memory.keys("checkpoints/")) == ["checkpoints/finished/"]

        store = RedfenceStore(rf, index=INDEX)
        assert store.list_namespaces() == [("users", "a/b"), ("users", "c")]
        assert keys(store.search(("users",), filter={"text": "café", "a.b": 1})) == ["café"]
        old = store.get(("users", "c"), "tea")
        store.update(old.namespace, old.key, dict)
        tea, cafe = store.search(("users",), query="tea")
        assert (tea.value, tea.created_at) == ({"text": "tea", "size": 5}, old.created_at)
        assert (tea.score, cafe.score) == (pytest.approx(1, abs=1e-5), None)


@pytest.mark.parametrize("user", [("users", "user@example.test"), ("users", "")])
def test_update_refuses_what_langgraph_refuses_and_a_stored_item_can_be_read_and_deleted(rf, key, user):
    store = RedfenceStore(rf, prefix=key)
    for update, get, delete in [(store.update, store.get, store.delete), (store.aupdate, store.aget, store.adelete)]:

        def result(call):
            return asyncio.run(call) if asyncio.iscoroutine(call) else call

        with pytest.raises(InvalidNamespaceError):
            result(update(user, "k", lambda _: {"n": 1}))
        store.batch([PutOp(user, "k", {"n": 1})])
        assert result(get(user, "k")).value == {"n": 1}
        result(delete(user, "k"))
        assert result(get(user, "k")) is None


@pytest.mark.anyio
async def test_concurrent_puts_share_calls_to_the_model_but_not_their_errors():
    calls = []

    async def model(texts):
        calls.append(texts)
        if "poison" in texts:
            raise ValueError("refused")
        return embed(texts)

    with redfence.local(use_environment=False) as rf:
        store = RedfenceStore(rf, index={**INDEX, "embed": model})
        await asyncio.gather(*[store.aput(DOCS, str(n), {"text": f"fact {n}"}) for n in range(100)])
        assert [len(texts) for texts in calls] == [64, 36]
        assert (await store.asearch(DOCS, query="fact 77", limit=1))[0].key == "77"
        puts = [store.aput(DOCS, text, {"text": text}) for text in ("good", "poison")]
        results = await asyncio.gather(*puts, return_exceptions=True)
        assert [type(result) for result in results] == [type(None), ValueError]


@pytest.mark.anyio
@pytest.mark.parametrize("prefix", ["", "a"])
async def test_under_a_lock_a_put_or_delete_of_a_changed_item_is_refused(rf, store, key, prefix):
    get, put, delete = (getattr(store, prefix + name) for name in ("get", "put", "delete"))
    with rf.lock(key):
        await done(get(DOCS, "fact"))
        elsewhere(store.put, DOCS, "fact", {"text": "successor"})
        with pytest.raises(redfence.Fenced):
            await done(put(DOCS, "fact", {"text": "late"}))
        with pytest.raises(redfence.Fenced):
            await done(delete(DOCS, "fact"))
        assert (await done(get(DOCS, "fact"))).value == {"text": "successor"}
        await done(put(DOCS, "fact", {"text": "revised"}))


def test_under_a_lock_a_put_of_an_item_that_the_program_has_not_seen_passes(rf, store, key):
    with rf.lock(key):
        store.put(DOCS, "status", {"a.b": 1})
        # The store looks for such a field, and finds this item.
        assert store.search(DOCS, filter={"a.b": 2}) == []
        elsewhere(store.put, DOCS, "status", {"text": "other"})
        store.put(DOCS, "status", {"text": "last"})
    assert store.get(DOCS, "status").value == {"text": "last"}


def test_a_put_that_follows_a_read_still_replaces_the_index_and_the_ttl(rf, store, key):
    store.put(DOCS, "fact", {"text": "old"}, ttl=60)
    with rf.lock(key):
        store.get(DOCS, "fact")
        store.put(DOCS, "fact", {"text": "new"}, index=False)
    entry = rf.transport.call("GET", path("entries", f"{key}/docs/fact")).json()
    assert (entry.get("ttl_ms"), store.search(DOCS, query="old")[0].score) == (None, None)


def test_parallel_tools_of_an_exclusive_graph_lose_no_acknowledged_note(rf, store):
    @tool
    def remember(note: str) -> str:
        """Saves a note."""
        item = store.get(DOCS, "notes")
        all_have_read.wait(LIMIT)
        try:
            store.put(DOCS, "notes", {"notes": [*(item.value["notes"] if item else []), note]})
        except redfence.Fenced:
            return "refused"
        return note

    all_have_read = threading.Barrier(3)
    calls = [{"name": "remember", "args": {"note": note}, "id": note} for note in "abc"]
    builder = StateGraph(MessagesState)
    builder.add_node("model", lambda _: {"messages": [AIMessage("", tool_calls=calls)]})
    builder.add_node("tools", ToolNode([remember]))
    builder.add_edge(START, "model").add_edge("model", "tools")
    messages = exclusive(builder.compile(), rf).invoke({"messages": []}, thread("notes"))["messages"]
    saved = [message.content for message in messages[1:] if message.content != "refused"]
    assert store.get(DOCS, "notes").value["notes"] == saved
