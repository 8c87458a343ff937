"""Embeddings, filters, text and expiry."""

import asyncio
import json
import math
from typing import Any

import pytest
from support import eventually

import redfence
from redfence._sync.memory import Memory


@pytest.fixture(scope="module")
def memory(tmp_path_factory):
    """A store has one dimension, so these tests have their own."""
    with redfence.local(nodes="embedded:1", store=f"sqlite:{tmp_path_factory.mktemp('vectors')}/memory") as rf:
        yield rf.memory


def test_nearest_neighbours_with_a_prefix_and_a_filter(memory):
    memory.write("near/a", {"year": 1}, embedding=[1, 0])
    memory.write("near/b", {"year": 2}, embedding=[[-1, 0], (3, 4)])
    memory.write("near/c", {"year": 3})
    memory.write("other", {"year": 4}, embedding=[1, 0])

    def scores(**options):
        return [(item.key[-1], item.score) for item in memory.query([2, 0], prefix="near/", **options)]

    a, b = ("a", pytest.approx(1)), ("b", pytest.approx(0.6))
    assert scores() == [a, b]
    assert scores(limit=1) == [a]
    assert scores(filter={"year": {"$gt": 1}}) == scores(offset=1) == [b]
    assert scores(include_unembedded=True) == [a, b, ("c", None)]
    assert list(memory.keys("near/", after="near/a", page_size=1)) == ["near/b", "near/c"]


def test_an_update_keeps_or_recomputes_the_embedding(memory, key):
    memory.get_or_fill(key, lambda: 0, embed=lambda number: [4, number])
    memory.update(key, lambda number: number + 1)
    assert memory.query([1, 0], prefix=key)[0].score == pytest.approx(1)
    memory.update(key, lambda number: number + 2, lock=True, embed=lambda number: [4, number])
    assert memory.query([1, 0], prefix=key)[0].score == pytest.approx(0.8)


@pytest.mark.parametrize(
    ("wrong", "message"), [([1, 2, 3], "of 3 .* 2"), ([1, math.nan], "NaN"), ("12", "numbers"), ([1, None], "numbers")]
)
def test_a_wrong_vector_is_rejected(memory, key, wrong, message):
    memory.write(key, "right", embedding=[1, 0])
    with pytest.raises(redfence.Rejected, match=message):
        memory.write(key, "wrong", embedding=wrong)
    with pytest.raises(redfence.Rejected, match=message):
        memory.query(wrong)
    assert memory.get(key) == "right"


def test_values_expire(memory):
    def expiry():
        return memory._transport.call("GET", "/v1/entries/long").json().get("expires_at_ms")

    memory.write("long", 1, ttl=600)
    memory.write("short", 1, ttl=0.05)
    first = expiry()
    eventually(lambda: not memory.read("short").exists)
    assert memory.read("long", refresh_ttl=True).value == 1 and expiry() > first
    memory.update("long", lambda value: value, ttl=math.inf)
    assert expiry() is None


@pytest.mark.parametrize("text", ["café", "привет", "你好", 'a "quote"'])
def test_text_in_any_script_is_found(memory, key, text):
    memory.write(key, {"text": text})
    assert [item.key for item in memory.search(text)] == [item.key for item in memory.query(text=text)] == [key]


def test_a_value_that_is_not_json_is_named(memory, key):
    memory.raw.write(f"{key}/a", b"plain text")
    with pytest.raises(redfence.NotJSON, match="memory.raw") as error:
        memory.get(f"{key}/a")
    assert isinstance(error.value, json.JSONDecodeError)


@pytest.mark.parametrize("number", [math.nan, math.inf, -math.inf])
def test_an_object_that_no_filter_finds_is_stored_with_one_warning(memory, key, number, caplog):
    redfence._memory.entries._warn_once.cache_clear()
    value = {"user": 7, "scores": [{"last": number}]}
    memory.get_or_fill(key, lambda: value)
    memory.write(key, value)
    memory.write(key, value, ttl=60)
    asyncio.run(memory._client.asynchronous.memory.write(key, value))
    memory.update(key, lambda old: {**old, "user": 8}, lock=True)
    assert json.dumps(memory.get(key)) == json.dumps({**value, "user": 8})
    assert caplog.text.count(f"contains {json.dumps(number)}") == 1
    assert not memory.query(prefix=key, filter={"user": 8})
    memory.write(key, {"user": 7, "note": "NaN or Infinity", number: 1})
    assert [item.key for item in memory.query(prefix=key, filter={"user": 7})] == [key]


def test_numbers_outside_json_are_still_read_and_stored_outside_objects(memory: Memory[Any], key: str) -> None:
    memory.raw.write(key, b'{"score": NaN}')
    assert math.isnan(memory.get(key)["score"])
    for value in (math.inf, [-math.inf]):
        memory.write(key, value)
        assert memory.get(key) == value
