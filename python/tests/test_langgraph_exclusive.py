"""`exclusive` locks every method that writes, and releases the lock however a run ends."""

import asyncio
import inspect
from collections.abc import AsyncIterable, Iterable

import anyio
import pytest
from graphs import approval, graph, thread, turn
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph.state import CompiledStateGraph
from langgraph.types import Command, StateUpdate
from support import LIMIT, collected, eventually, lose

import redfence
from redfence.langgraph import FencedSaver, exclusive
from redfence.langgraph.graphs import LEASE

pytestmark = [pytest.mark.anyio, pytest.mark.filterwarnings("ignore:.*(deprecated|beta|experimental)")]


async def one_turn():
    yield turn(1)


WRITES = {
    "invoke ainvoke stream astream astream_log astream_events": lambda call, config: call(turn(1), config),
    "stream_events astream_events": lambda call, config: call(turn(1), config, version="v3"),
    "batch abatch batch_as_completed abatch_as_completed": lambda call, config: call([turn(1)], config),
    "transform": lambda call, config: call(iter([turn(1)]), config),
    "atransform": lambda call, config: call(one_turn(), config),
    "update_state aupdate_state": lambda call, config: call(config, turn(1), "work"),
    "bulk_update_state abulk_update_state": lambda call, config: call(config, [[StateUpdate(turn(1), "work")]]),
    "with_config": lambda call, config: call(config).update_state(config, turn(1), "work"),
    "as_tool assign bind copy validate with_alisteners with_listeners with_types": (
        lambda call, config: call().invoke(turn(1), config)
    ),
    "with_retry": lambda call, config: call(stop_after_attempt=1).invoke(turn(1), config),
    "with_fallbacks pick": lambda call, config: call([]).invoke(turn(1), config),
    "pipe": lambda call, config: call(lambda state: state).invoke(turn(1), config),
    "map": lambda call, config: call().invoke([turn(1)], config),
}
CALLS = [(name, call) for names, call in WRITES.items() for name in names.split()]


def test_every_public_method_is_classified():
    writes_no_checkpoint = ("_", "get_", "aget_", "attach_", "clear_cache", "aclear_cache", "config_schema")
    methods = {name for name, _ in inspect.getmembers(CompiledStateGraph, inspect.isroutine)}
    assert {name for name in methods if not name.startswith(writes_no_checkpoint)} == {name for name, _ in CALLS}


@pytest.mark.parametrize(("name", "call"), CALLS)
async def test_a_method_writes_only_under_the_lock(rf, key, name, call):
    locked = []

    class Watching(InMemorySaver):
        def put(self, config, *args):
            lease = config["configurable"].get(LEASE)
            locked.append(lease and lease.held and lease.resource)
            return super().put(config, *args)

    g = exclusive(graph(Watching()), rf)
    result = call(getattr(g, name), thread(key))
    if inspect.isawaitable(result):
        result = await result
    if isinstance(result, AsyncIterable):
        [chunk async for chunk in result]
    elif isinstance(result, Iterable):
        list(result)
    assert set(locked) == {f"threads/{key}"}
    assert g.get_state(thread(key)).values == turn(1)


def test_the_wrapper_describes_and_configures_the_graph(rf, key):
    plain = graph(InMemorySaver())
    g = exclusive(plain, rf)
    assert g.get_graph().draw_mermaid() == plain.get_graph().draw_mermaid()
    assert (g.get_name(), g.get_input_jsonschema()) == (plain.get_name(), plain.get_input_jsonschema())
    g.step_timeout = LIMIT
    assert plain.step_timeout == LIMIT
    assert g.with_config(thread(key)).invoke(turn(1)) == turn(1)
    with pytest.raises(ValueError, match="idle"):
        exclusive(plain, rf, idle=0)


def test_an_exclusive_subgraph_shares_the_lock_of_its_parent(rf, key):
    g = exclusive(graph(FencedSaver(InMemorySaver(), rf), exclusive(approval(None), rf, wait=0)), rf)
    g.invoke(turn(), thread(key))
    assert g.get_state(thread(key), subgraphs=True).tasks[0].state.next == ("work",)
    assert g.invoke(Command(resume="yes"), thread(key)) == turn("yes")


def recording(rf, **options):
    """An exclusive graph, and the leases that its node has seen."""
    leases = []

    def node(state, config):
        leases.append(config["configurable"][LEASE])

    return exclusive(graph(FencedSaver(InMemorySaver(), rf), node), rf, **options), leases


async def read(stream):
    return await anext(stream) if inspect.isasyncgen(stream) else next(stream)


@pytest.mark.parametrize("method", ["stream", "astream"])
async def test_a_closed_stream_saves_its_state_before_the_release(rf, key, method):
    g, leases = recording(rf)
    stream = getattr(g, method)(turn(1), thread(key), durability="exit")
    await read(stream)
    await stream.aclose() if method == "astream" else stream.close()
    assert leases[0].lost_reason == "released"
    assert g.get_state(thread(key)).values == turn(1)


@pytest.mark.parametrize("method", ["stream", "astream"])
async def test_an_idle_stream_releases_its_lock(rf, key, method):
    g, _ = recording(rf, idle=0.01)
    stream = getattr(g, method)(turn(1), thread(key))
    await read(stream)
    assert await g.ainvoke(turn(2), thread(key)) == turn(1, 2)
    with pytest.raises(redfence.LeaseLost, match="idle="):
        await read(stream)


@pytest.mark.parametrize("method", ["stream", "astream"])
async def test_a_stream_without_an_idle_limit_outlasts_the_default(
    rf: redfence.Client, key: str, method: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # This caps the idle limit of a blocking stream. An async one follows the event loop's clock.
    monkeypatch.setattr("threading.TIMEOUT_MAX", 0.01)
    (unlimited, kept), (default, lost) = recording(rf, idle=None, ttl=300), recording(rf)
    paused = getattr(unlimited, method)(turn(1), thread(key))
    closed = getattr(default, method)(turn(1), thread(f"{key}/default"))
    await read(paused)
    await read(closed)
    loop = asyncio.get_running_loop()
    monkeypatch.setattr(loop, "time", lambda time=loop.time: time() + 3600)
    await asyncio.to_thread(eventually, lambda: not lost[0].held)
    assert kept[0].held
    assert ([chunk async for chunk in paused] if method == "astream" else list(paused)) == []
    assert kept[0].lost_reason == "released"
    with pytest.raises(redfence.LeaseLost, match="idle="):
        await read(closed)


@pytest.mark.parametrize("method", ["stream", "astream"])
async def test_a_stream_dropped_in_a_reference_cycle_releases_its_lock(rf, key, method):
    g, leases = recording(rf, idle=3600)
    cycle = [getattr(g, method)(turn(1), thread(key))]
    cycle.append(cycle)
    await read(cycle[0])
    del cycle
    assert await asyncio.to_thread(collected, leases[0]) == "released"


async def test_a_lost_lock_does_not_cancel_the_consumer_of_a_stream(rf, key):
    g, leases = recording(rf)
    stream = g.astream(turn(1), thread(key))
    await anext(stream)
    await asyncio.to_thread(lose, leases[0])
    with pytest.raises(redfence.LeaseLost):
        await anext(stream)


@pytest.mark.parametrize("method", ["ainvoke", "astream"])
@pytest.mark.parametrize("cause", ["task", "scope", "loss"])
async def test_an_interrupted_run_stops_its_node_and_frees_the_thread(rf, key, method, cause):
    started, stopped, scope = asyncio.Future(), asyncio.Event(), anyio.CancelScope()

    async def node(state, config):
        started.set_result(config["configurable"][LEASE])
        try:
            await asyncio.Future()
        finally:
            stopped.set()

    async def run():
        with scope:
            call = getattr(exclusive(graph(saver, node), rf), method)(turn(1), thread(key), durability="sync")
            await (anext(call) if method == "astream" else call)

    saver = FencedSaver(InMemorySaver(), rf)
    task = asyncio.create_task(run())
    lease = await asyncio.wait_for(started, LIMIT)
    if cause == "loss":
        await asyncio.to_thread(lose, lease)
        with pytest.raises(redfence.LeaseLost):
            await task
    else:
        (task if cause == "task" else scope).cancel()
        await asyncio.wait([task], timeout=LIMIT)
        assert task.cancelled() or scope.cancelled_caught
    await asyncio.wait_for(stopped.wait(), LIMIT)
    assert await exclusive(graph(saver), rf).ainvoke(turn(2), thread(key)) == turn(1, 2)
    assert cause == "loss" or lease.lost_reason == "released"
