"""`FencedSaver` equals its inner saver when alone, and rejects outdated runs otherwise."""

import asyncio
import copy
import json
import threading
import uuid

import pytest
from graphs import approval, graph, sqlite_saver, thread, turn
from langgraph.checkpoint.base import empty_checkpoint
from langgraph.checkpoint.conformance import checkpointer_test, validate
from langgraph.checkpoint.conformance.capabilities import DetectedCapabilities
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.checkpoint.sqlite.aio import AsyncSqliteSaver
from langgraph.types import Command, StateUpdate, interrupt
from support import LIMIT, eventually

import redfence
from redfence.langgraph import CheckpointConflict, FencedSaver, _backlog, exclusive
from redfence.langgraph._writer import Writer
from redfence.langgraph.graphs import LEASE


@pytest.fixture(scope="module")
def rf():
    with redfence.local() as client:
        yield client


class Hooked(InMemorySaver):
    """Calls `before_put` once, between the check of a checkpoint and its write."""

    before_put = None

    def put(self, *args):
        hook, self.before_put = self.before_put, None
        if hook:
            hook()
        return super().put(*args)


@pytest.mark.anyio
async def test_conformance_equals_that_of_the_inner_saver(rf):
    async def results(wrap):
        @checkpointer_test(name="saver")
        async def saver():
            async with AsyncSqliteSaver.from_conn_string(":memory:") as inner:
                yield wrap(inner)

        report = await validate(saver)
        return {name: (result.tests_passed, result.failures) for name, result in report.results.items()}

    fenced = await results(lambda inner: FencedSaver(inner, rf))
    assert fenced == await results(lambda inner: inner)
    assert sum(passed for passed, _ in fenced.values()) >= 58


@pytest.mark.anyio
async def test_optional_methods_are_those_of_the_inner_saver(rf, key):
    class Custom(InMemorySaver):
        async def aprune(self, thread_ids, *, strategy="keep_latest"):
            self.pruned = thread_ids, strategy

        def put_writes(self, config, writes, task_id):
            super().put_writes(config, writes, task_id)

    saver = FencedSaver(Custom(), rf)
    assert DetectedCapabilities.from_instance(saver) == DetectedCapabilities.from_instance(saver.inner)
    await saver.aprune(["a"], strategy="delete")
    assert saver.pruned == (["a"], "delete")
    assert graph(saver).invoke(turn(1), thread(key)) == turn(1)


def edit(g, config, before):
    return g.update_state(config, turn("edited"))


def edit_subgraph(g, config, before):
    return g.update_state(before.tasks[0].state.config, turn("edited"))


def fork_subgraph(g, config, before):
    g.invoke(Command(resume="yes"), config)
    return edit_subgraph(g, config, before)


def replay(g, config, before):
    g.invoke(Command(resume="yes"), config)
    return before.config


def fork_by_copy(g, config, before):
    return g.update_state(before.config, None, as_node="__copy__")


@pytest.mark.parametrize("travel", [edit, edit_subgraph, fork_subgraph, replay, fork_by_copy])
def test_time_travel_matches_the_inner_saver(rf, travel):
    def outcome(saver):
        g, config = approval(saver), thread(uuid.uuid4())
        g.invoke(turn("question"), config)
        result = g.invoke(None, travel(g, config, g.get_state(config, subgraphs=True)))
        states = [g.get_state(config), *g.get_state_history(config)]
        return "__interrupt__" in result, [(s.values, s.next, set(s.config["configurable"])) for s in states]

    assert outcome(FencedSaver(sqlite_saver(), rf)) == outcome(sqlite_saver())


@pytest.mark.anyio
@pytest.mark.parametrize("asynchronous", [False, True])
async def test_a_graph_is_resumed_inside_its_open_stream(rf, key, asynchronous, monkeypatch):
    resuming, writers = threading.Event(), []

    class Late(InMemorySaver):
        """Saves no checkpoint until the second run has read the thread's version."""

        def put(self, *args):
            assert resuming.wait(LIMIT)
            return super().put(*args)

        async def aput(self, *args):
            return await asyncio.to_thread(self.put, *args)

    def observed(writer, version, saw=Writer.saw):
        saw(writer, version)
        if writer not in writers:
            writers.append(writer)
        if len(writers) > 1:
            resuming.set()

    def ask(state, config):
        asked.append(config["configurable"]["checkpoint_map"][""])
        return turn(interrupt("send?"))

    monkeypatch.setattr(_backlog, "MAX_WAIT", LIMIT)
    monkeypatch.setattr(Writer, "saw", observed)
    g, config, asked = graph(FencedSaver(Late(), rf), ask), thread(key), []
    if asynchronous:
        results = [await g.ainvoke(Command(resume="yes"), config) async for _ in g.astream(turn("draft"), config)]
    else:
        results = []
        for _ in g.stream(turn("draft"), config):
            # LangGraph's threads must have passed the first checkpoint and the interrupt to the saver.
            eventually(lambda: writers[0]._backlog._arrived and writers[0]._backlog._revealed.get("") == asked[0])
            results.append(g.invoke(Command(resume="yes"), config))
    assert results == [g.get_state(config).values] == [turn("draft", "yes")]


def test_checkpoints_of_unwrapped_workers_are_not_hidden(rf, key):
    inner = sqlite_saver()
    workers = [graph(FencedSaver(inner, rf)), graph(inner), graph(FencedSaver(inner, rf, prefix="elsewhere/"))]
    for number in range(6):
        state = workers[number % 3].invoke(turn(number), thread(key))
    assert state == turn(*range(6))


def test_configs_and_streams_hold_nothing_private(rf, key):
    g, config = exclusive(graph(FencedSaver(sqlite_saver(), rf)), rf), thread(key)
    output = [*g.stream(turn(1), config, stream_mode=["debug", "checkpoints"]), g.update_state(config, turn(2))]
    assert "redfence" not in json.dumps([output, g.get_state(config)])
    assert type(copy.deepcopy(g.get_state(config).config)) is dict
    assert config == thread(key)


@pytest.mark.parametrize("durability", ["sync", "exit"])
@pytest.mark.parametrize("nested", [False, True])
def test_an_overtaken_run_writes_nothing_more(rf, key, durability, nested):
    saver, stored = FencedSaver(InMemorySaver(), rf), []

    def overtaken(state):
        graph(saver).invoke(turn("rival"), thread(key))
        stored.extend(saver.list(thread(key)))
        # Reading the run's own checkpoint must not make it look like a deliberate fork.
        for checkpoint in stored:
            saver.get_tuple(checkpoint.config)
        return turn("stale")

    # With one background worker, the run's earlier writes are done when its node starts.
    config = {**thread(key), "max_concurrency": 1}
    with pytest.raises(CheckpointConflict):
        graph(saver, graph(True, overtaken) if nested else overtaken).invoke(turn(), config, durability=durability)
    assert len(list(saver.list(thread(key)))) == len(stored)
    assert "'stale'" not in repr(list(saver.list(thread(key))))
    assert graph(saver).get_state(thread(key)).values == turn("rival")


@pytest.mark.anyio
async def test_an_overtaken_async_run_writes_nothing_more(rf, key):
    saver = FencedSaver(InMemorySaver(), rf)

    async def overtaken(state):
        await graph(saver).aupdate_state(thread(key), turn("rival"), "work")
        return turn("stale")

    with pytest.raises(CheckpointConflict):
        await graph(saver, overtaken).ainvoke(turn(), thread(key), durability="sync")
    assert "'stale'" not in repr(list(saver.list(thread(key))))


def test_a_checkpoint_overtaken_in_flight_is_reported_and_not_the_latest(rf, key):
    inner = Hooked()
    g = graph(FencedSaver(inner, rf))
    inner.before_put = lambda: g.invoke(turn("rival"), thread(key))
    with pytest.raises(CheckpointConflict):
        g.update_state(thread(key), turn("slow"), "work")
    assert g.get_state(thread(key)).values == turn("rival")


def test_a_direct_caller_that_missed_a_checkpoint_in_flight_is_rejected(rf, key):
    saver, read = FencedSaver(Hooked(), rf), []
    graph(saver).invoke(turn(1), thread(key))
    saver.inner.before_put = lambda: read.append(saver.get_tuple(thread(key)))
    graph(saver).update_state(thread(key), turn(2))
    with pytest.raises(CheckpointConflict):
        saver.put(read[0].config, empty_checkpoint(), {}, {})


def test_a_failed_write_does_not_block_the_thread(rf, key):
    inner = Hooked()
    g = graph(FencedSaver(inner, rf))
    inner.before_put = lambda: 1 / 0
    with pytest.raises(ZeroDivisionError):
        g.update_state(thread(key), turn(1), "work")
    assert g.invoke(turn(2), thread(key)) == turn(2)


@pytest.mark.parametrize("name", ["text", 7])
def test_a_node_runs_again_after_its_lock_was_lost(rf, name):
    saver = FencedSaver(sqlite_saver(), rf)

    def stale(state, config):
        rf.transport.call("DELETE", f"/v1/leases/{config['configurable'][LEASE].id}")
        return turn("stale")

    with pytest.raises(redfence.LeaseLost):
        exclusive(graph(saver, graph(None, stale)), rf).invoke(turn(), thread(name), durability="sync")
    fresh = exclusive(graph(saver, graph(None, lambda state: turn("fresh"))), rf)
    assert fresh.invoke(None, thread(name)) == turn("fresh")


def test_every_step_of_a_bulk_update_is_fenced(rf, key):
    class Losing(InMemorySaver):
        lease = None

        def get_tuple(self, config):
            if self.lease:
                rf.transport.call("DELETE", f"/v1/leases/{self.lease.id}")
            self.lease = config["configurable"].get(LEASE)
            return super().get_tuple(config)

    g = exclusive(graph(FencedSaver(Losing(), rf)), rf)
    with pytest.raises(redfence.LeaseLost):
        g.bulk_update_state(thread(key), [[StateUpdate(turn(number), "work")] for number in (1, 2)])
    assert g.get_state(thread(key)).values == turn(1)


def test_a_run_does_not_revive_a_deleted_thread(rf, key):
    saver = FencedSaver(InMemorySaver(), rf)
    with pytest.raises(CheckpointConflict):
        graph(saver, lambda state: saver.delete_thread(key)).invoke(turn(1), thread(key), durability="sync")
    assert saver.get_tuple(thread(key)) is None
