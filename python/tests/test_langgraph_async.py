"""The async LangGraph classes need no thread pool, and share a run's version with its blocking parts."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from graphs import graph, thread, turn
from langgraph.checkpoint.base import empty_checkpoint
from langgraph.checkpoint.memory import InMemorySaver
from support import LIMIT

from redfence.langgraph import CheckpointConflict, FencedSaver, RedfenceStore, exclusive

pytestmark = pytest.mark.anyio


class NoPool(ThreadPoolExecutor):
    def submit(self, function, /, *args, **kwargs):
        raise AssertionError(f"{function} was sent to the default thread pool")


def without_a_pool(work):
    async def main():
        asyncio.get_running_loop().set_default_executor(NoPool())
        return await work()

    return asyncio.run(main())


def test_a_graph_needs_no_thread_pool(flaky, key):
    """The first request to a TCP address includes a lookup."""
    saver = FencedSaver(InMemorySaver(), flaky)

    async def node(state):
        return turn("answer")

    async def work():
        g = exclusive(graph(saver, node), flaky)
        await g.ainvoke(turn("question"), thread(key))
        await g.aupdate_state(thread(key), turn("edit"))
        state = await g.aget_state(thread(key))
        await saver.adelete_thread(key)
        return state.values, await saver.aget_tuple(thread(key))

    assert without_a_pool(work) == (turn("question", "answer", "edit"), None)


def test_a_store_needs_no_thread_pool(rf, key):
    store, docs = RedfenceStore(rf, prefix=f"{key}/"), ("docs",)

    def change(value):
        assert threading.current_thread() is not threading.main_thread(), "it may block"
        return {**value, "user": {"age": 31}}

    async def work():
        await store.aput(docs, "a", {"user": {"age": 30}, "file.name": "a"})
        await store.aupdate(docs, "a", change, lock=True)
        [found] = await store.asearch(docs, filter={"user.age": 31, "file.name": "a"})
        assert found.value == (await store.aget(docs, "a")).value
        assert await store.alist_namespaces() == [docs]
        await store.adelete(docs, "a")
        assert await store.aget(docs, "a") is None

    without_a_pool(work)


def saved_tasks(saver, config):
    return {task for task, _, _ in saver.inner.get_tuple(config).pending_writes}


@pytest.fixture
async def suspended(rf, flaky, proxy, key):
    """A saver, a writer's config, and a task whose step the server has applied but not yet answered."""
    saver, applied, done = FencedSaver(InMemorySaver(), flaky), threading.Event(), threading.Event()
    graph(FencedSaver(saver.inner, rf)).invoke(turn(1), thread(key))
    config = (await saver.aget_tuple(thread(key))).config

    def delayed(forward):
        answer = forward()
        applied.set()
        done.wait(LIMIT)
        return answer

    proxy.once("PUT", delayed)
    task = asyncio.create_task(saver.aput_writes(config, [("turns", ["async"])], "first"))
    assert await asyncio.to_thread(applied.wait, LIMIT)
    yield saver, config, task, done
    done.set()
    await asyncio.gather(task, return_exceptions=True)


async def test_a_blocking_write_on_the_loop_passes_a_suspended_one(suspended, key):
    saver, config, task, done = suspended
    saver.put_writes(config, [("turns", ["blocking"])], "second")
    assert saved_tasks(saver, config) == {"second"}
    done.set()
    await task
    assert saved_tasks(saver, config) == {"first", "second"}
    await saver.aput(config, empty_checkpoint(), {}, {})


async def test_a_cancelled_write_is_no_conflict_for_the_next(suspended):
    saver, config, task, _ = suspended
    task.cancel()
    await saver.aput_writes(config, [("turns", ["later"])], "second")
    assert saved_tasks(saver, config) == {"second"}


async def test_the_result_of_an_earlier_step_does_not_hide_a_rival(suspended, rf, key):
    saver, config, _, _ = suspended
    graph(FencedSaver(saver.inner, rf)).update_state(thread(key), turn("rival"))
    with pytest.raises(CheckpointConflict):
        saver.put_writes(config, [("turns", ["stale"])], "second")


async def test_threads_and_tasks_of_one_run_do_not_conflict(rf, key):
    saver = FencedSaver(InMemorySaver(), rf)
    graph(saver).invoke(turn(1), thread(key))
    config = saver.get_tuple(thread(key)).config
    tasks = [saver.aput_writes(config, [("turns", [n])], f"task {n}") for n in range(20)]
    threads = [asyncio.to_thread(saver.put_writes, config, [("turns", [n])], f"thread {n}") for n in range(20)]
    await asyncio.gather(*tasks, *threads)
    assert len(saved_tasks(saver, config)) == 40
