"""Real LangGraph. Skipped where it is not installed."""

from __future__ import annotations

import re
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, TypedDict

import pytest

import redfence

from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import END, START, StateGraph

from redfence.langgraph import CheckpointConflict, FencedSaver, RedfenceStore, exclusive


class State(TypedDict, total=False):
    count: int
    turn: int


def step(state: State) -> State:
    time.sleep(0.005)
    return {"count": state.get("count", 0) + 1}


def graph(saver: Any) -> Any:
    builder = StateGraph(State)
    builder.add_node("step", step)
    builder.add_edge(START, "step")
    builder.add_edge("step", END)
    return builder.compile(checkpointer=saver)


def thread(key: str) -> Any:
    return {"configurable": {"thread_id": key}}


def test_two_processes_lose_turns_without_a_lock_and_none_with_one() -> None:
    example = Path(__file__).parents[1] / "examples/langgraph_threads.py"
    printed = subprocess.run([sys.executable, example], capture_output=True, text=True, check=True).stdout
    without, with_lock = (int(count) for count in re.findall(r"(\d+) of 31", printed))
    assert without < 31 and with_lock == 31, printed


def test_streams_and_updates_are_exclusive_too(rf: redfence.Client, key: str) -> None:
    plain = graph(InMemorySaver())
    counter, impatient = exclusive(plain, rf, ttl=300), exclusive(plain, rf, wait=0)
    steps = counter.stream({"turn": 1}, thread(key))
    assert next(steps) == {"step": {"count": 1}}
    with pytest.raises(redfence.Busy):
        impatient.invoke({"turn": 2}, thread(key))
    with pytest.raises(redfence.Busy):
        impatient.update_state(thread(key), {"count": 5})
    assert list(steps) == []
    counter.update_state(thread(key), {"count": 10})
    assert counter.invoke({"turn": 2}, thread(key))["count"] == 11
    assert counter.get_state(thread(key)).values["count"] == 11
    with pytest.raises(ValueError, match="thread_id"):
        counter.invoke({"turn": 3})


@pytest.mark.anyio
async def test_async_runs_wait_for_each_other(rf: redfence.Client, key: str) -> None:
    import asyncio

    counter = exclusive(graph(FencedSaver(InMemorySaver(), rf)), rf)
    await asyncio.gather(*(counter.ainvoke({"turn": turn}, thread(key)) for turn in range(8)))
    async for _ in counter.astream({"turn": 9}, thread(key)):
        pass
    assert (await counter.aget_state(thread(key))).values["count"] == 9


def test_a_run_that_missed_another_puts_no_checkpoint(rf: redfence.Client, key: str) -> None:
    started, retrying, all_started = threading.local(), threading.Lock(), threading.Barrier(3, timeout=60)

    class Colliding(InMemorySaver):
        """Each worker reads the thread before any writes it."""

        def get_tuple(self, config):
            found = super().get_tuple(config)
            if vars(started).pop("first", False):
                all_started.wait()
            return found

    counter = graph(FencedSaver(Colliding(), rf))
    refused: list[int] = []

    def accepted(number: int) -> bool:
        try:
            counter.invoke({"turn": number}, thread(key))
        except CheckpointConflict:
            refused.append(number)
            return False
        return True

    def turn(number: int) -> None:
        started.first = number < 3
        if not accepted(number):
            # Concurrent retries could overtake each other indefinitely.
            with retrying:
                while not accepted(number):
                    pass

    with ThreadPoolExecutor(3) as threads:
        list(threads.map(turn, range(12)))
    # Conflicts are told, and never silent. A turn may have counted before its end was refused.
    assert refused and counter.get_state(thread(key)).values["count"] >= 12

    # Going back to an older state is no conflict.
    history = list(counter.get_state_history(thread(key)))
    older = next(state for state in history if state.values.get("count") == 3)
    counter.update_state(older.config, {"count": 100})
    assert counter.invoke({"turn": 0}, thread(key))["count"] == 101
    counter.checkpointer.delete_thread(key)
    assert counter.invoke({"turn": 0}, thread(key))["count"] == 1


def test_items_of_the_store_are_found_and_updated(rf: redfence.Client, key: str) -> None:
    store = RedfenceStore(rf, prefix=f"{key}/")
    store.put(("users", "1/2"), "prefs", {"theme": "dark", "size": 3})
    store.put(("users", "2"), "prefs", {"theme": "light", "size": 5})
    item = store.get(("users", "1/2"), "prefs")
    assert item is not None and item.value["theme"] == "dark" and item.updated_at >= item.created_at
    assert [found.namespace for found in store.search(("users",), filter={"size": {"$gt": 3}})] == [("users", "2")]
    assert len(store.search(("users",), limit=1)) == 1 and store.search(("use",)) == []
    assert store.list_namespaces(suffix=("2",)) == [("users", "2")]
    assert store.list_namespaces(max_depth=1) == [("users",)]

    def add(there: dict[str, Any] | None) -> dict[str, Any]:
        return {"visits": (there or {"visits": 0})["visits"] + 1}

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda _: store.update(("counts",), "visits", add), range(20)))
    found = store.get(("counts",), "visits")
    assert found is not None and found.value == {"visits": 20}
    store.delete(("counts",), "visits")
    assert store.get(("counts",), "visits") is None
