"""`exclusive` refuses an input whose thread moved on while it waited."""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import pytest
from graphs import State, graph, thread, turn
from harness.programs import missing
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, StateGraph
from langgraph.types import Command, StateUpdate, interrupt
from support import LIMIT, eventually, waiters

import redfence
from redfence.langgraph import CheckpointConflict, FencedSaver, _backlog, exclusive

YES = Command(resume="yes")


class Payment:
    """Asks before it drafts and before it pays. Drafting lasts until `proceed` is set."""

    def __init__(self, rf: redfence.Client, key: str, shape: str = "nodes", saver: Any = None) -> None:
        self.rf, self.lock, self.config = rf, f"threads/{key}", thread(key)
        self.done: list[str] = []
        self.drafting, self.proceed = threading.Event(), threading.Event()
        saver = saver or FencedSaver(InMemorySaver(), rf)
        own = None if "subgraph" in shape else saver
        if "breakpoints" in shape:
            steps = StateGraph(State).add_sequence([("draft", self.draft), ("pay", self.pay)])
            plain = steps.add_edge(START, "draft").compile(own, interrupt_before=["draft", "pay"])
        elif "one node" in shape:
            plain = graph(own, self.everything)
        else:
            nodes = [("first", ask("Draft?")), ("draft", self.draft), ("second", ask("Pay?")), ("pay", self.pay)]
            plain = StateGraph(State).add_sequence(nodes).add_edge(START, "first").compile(own)
        self.graph = exclusive(plain if own else graph(saver, plain), rf, ttl=300)
        self.graph.invoke(turn(), self.config)

    def draft(self, state: State) -> None:
        self.drafting.set()
        assert self.proceed.wait(LIMIT)

    def pay(self, state: State) -> None:
        self.done.append("paid")

    def everything(self, state: State) -> None:
        interrupt("Draft?")
        self.draft(state)
        interrupt("Pay?")
        self.pay(state)

    def behind(self, first: Any, second: Callable[[], Any], **options: Any) -> Future[Any]:
        """Calls `second` while the run of the input `first` drafts, and lets both finish."""
        with ThreadPoolExecutor(2) as threads:
            try:
                running = threads.submit(self.graph.invoke, first, self.config, **options)
                assert self.drafting.wait(LIMIT)
                waiting = threads.submit(second)
                eventually(lambda: waiting.done() or waiters(self.rf, self.lock))
            finally:
                self.proceed.set()
        running.result()
        return waiting


def ask(question: object) -> Callable[[State], Any]:
    return lambda state: turn(interrupt(question))


@pytest.mark.parametrize("durability", ["async", "exit"])
@pytest.mark.parametrize(
    "shape", ["nodes", "one node", "breakpoints", "subgraph", "subgraph, one node", "subgraph, breakpoints"]
)
def test_a_repeated_approval_does_not_answer_the_next_question(
    rf: redfence.Client, key: str, shape: str, durability: str
) -> None:
    payment, approval = Payment(rf, key, shape), None if "breakpoints" in shape else YES
    copy = payment.behind(approval, lambda: payment.graph.invoke(approval, payment.config), durability=durability)
    with pytest.raises(CheckpointConflict, match="moved on"):
        copy.result()
    assert payment.done == []
    payment.graph.invoke(approval, payment.config)
    assert payment.done == ["paid"]


async def drain(chunks: Any) -> None:
    async for _ in chunks:
        pass


# Each takes the graph, the thread's config, and its state at the first question.
STALE: dict[str, Callable[..., Any]] = {
    "ainvoke": lambda g, config, seen: asyncio.run(g.ainvoke(YES, config)),
    "stream": lambda g, config, seen: list(g.stream(YES, config)),
    "astream": lambda g, config, seen: asyncio.run(drain(g.astream(YES, config))),
    "astream_events": lambda g, config, seen: asyncio.run(drain(g.astream_events(YES, config))),
    "with_config": lambda g, config, seen: g.with_config(config).invoke(YES),
    "checkpoint_id": lambda g, config, seen: g.invoke(YES, seen.config),
    "interrupt id": lambda g, config, seen: g.invoke(Command(resume={seen.interrupts[0].id: "yes"}), config),
    "dict answer": lambda g, config, seen: g.invoke(Command(resume={"approved": True}), config),
    "goto": lambda g, config, seen: g.invoke(Command(goto="pay"), config),
    "update_state": lambda g, config, seen: g.update_state(config, turn("yes")),
    "abulk_update_state": lambda g, config, seen: asyncio.run(
        g.abulk_update_state(config, [[StateUpdate(turn("yes"), "second")]])
    ),
}


@pytest.mark.parametrize("call", STALE)
def test_every_input_that_refers_to_the_state_is_refused(rf: redfence.Client, key: str, call: str) -> None:
    payment = Payment(rf, key, saver=InMemorySaver())
    seen = payment.graph.get_state(payment.config)
    with pytest.raises(CheckpointConflict, match="moved on"):
        payment.behind(YES, lambda: STALE[call](payment.graph, payment.config, seen)).result()
    state = payment.graph.get_state(payment.config)
    assert (state.values, [each.value for each in state.interrupts], payment.done) == (turn("yes"), ["Pay?"], [])


def test_a_copy_does_not_wait_for_the_queued_writes_of_the_first_run(
    rf: redfence.Client, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    writing = threading.Event()

    class Slow(InMemorySaver):
        payment: Payment | None = None

        def put(self, *arguments: Any) -> Any:
            if self.payment:
                writing.set()
                assert self.payment.proceed.wait(2 * LIMIT)
            return super().put(*arguments)

    monkeypatch.setattr(_backlog, "MAX_WAIT", 2 * LIMIT)
    inner = Slow()
    payment = inner.payment = Payment(rf, key, saver=FencedSaver(inner, rf))
    with pytest.raises(CheckpointConflict, match="moved on"):
        payment.behind(YES, lambda: writing.wait(LIMIT) and payment.graph.invoke(YES, payment.config)).result()


@pytest.mark.parametrize("branch", [False, True], ids=["new input", "replay"])
def test_an_input_that_does_not_refer_to_the_latest_state_runs(rf: redfence.Client, key: str, branch: bool) -> None:
    payment = Payment(rf, key)
    arguments = (None, payment.graph.get_state(payment.config).config) if branch else (turn("again"), payment.config)
    result = payment.behind(YES, lambda: payment.graph.invoke(*arguments)).result()
    assert [each.value for each in result["__interrupt__"]] == ["Draft?"] and payment.done == []


def overtaken(rf: redfence.Client, call: Callable[[], Any], by: Callable[[], Any]) -> Any:
    """Runs `by` between the arrival of `call` and its turn."""

    def lock(*arguments: Any, **terms: Any) -> Any:
        patch.undo()
        by()
        return rf.lock(*arguments, **terms)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(rf, "lock", lock)
        return call()


def test_parallel_questions_are_answered_by_id_at_the_same_time(rf: redfence.Client, key: str) -> None:
    builder = StateGraph(State).add_node("a", ask("a?")).add_node("b", ask("b?"))
    g = exclusive(builder.add_edge(START, "a").add_edge(START, "b").compile(InMemorySaver()), rf)
    a, b = (Command(resume={each.id: each.value}) for each in g.invoke(turn(), thread(key))["__interrupt__"])
    assert overtaken(rf, lambda: g.invoke(b, thread(key)), by=lambda: g.invoke(a, thread(key))) == turn("a?", "b?")


def test_updates_queue_behind_finished_runs_and_each_other(rf: redfence.Client, key: str) -> None:
    g, config = exclusive(graph(InMemorySaver()), rf), thread(key)
    overtaken(rf, lambda: g.update_state(config, turn(2)), by=lambda: g.invoke(turn(1), config))
    overtaken(rf, lambda: g.update_state(config, turn(4), START), by=lambda: g.update_state(config, turn(3), START))
    state = g.get_state(config)
    assert (state.values, state.next) == (turn(1, 2, 3, 4), ("work",))


def test_an_answer_that_only_waited_is_accepted(rf: redfence.Client, key: str) -> None:
    g = exclusive(graph(InMemorySaver(), ask({"amount": float("nan")})), rf)
    g.invoke(turn(), thread(key))
    result = overtaken(rf, lambda: g.invoke(YES, thread(key)), by=lambda: rf.acquire(f"threads/{key}").release())
    assert result == turn("yes")


def test_graphs_without_checkpoints_are_not_read(rf: redfence.Client, key: str) -> None:
    command = Command(update=turn(1), goto="work")
    assert exclusive(graph(None), rf).invoke(command, thread(key)) == graph(None).invoke(command)
    parent = StateGraph(State).add_node("work", exclusive(graph(False), rf)).add_edge(START, "work")
    g = exclusive(parent.compile(InMemorySaver(), interrupt_before=["work"]), rf)
    g.invoke(turn(), thread(key))
    assert g.invoke(None, thread(key)) == turn()


def two_questions(state: State) -> Any:
    return turn(interrupt("Pay?"), interrupt("Delete?"))


def answer(g: Any, key: str, **answers: str) -> Any:
    return g.invoke(Command(resume=answers), thread(key))


@pytest.mark.parametrize("shape", ["node", "subgraph", "hidden subgraph"])
def test_a_late_copy_of_an_answer_by_id_is_refused(rf: redfence.Client, key: str, shape: str) -> None:
    inner = {"graph": graph(None, two_questions)}
    nodes = {"node": two_questions, "subgraph": inner["graph"], "hidden subgraph": lambda s: inner["graph"].invoke(s)}
    g = exclusive(graph(InMemorySaver(), nodes[shape]), rf)
    pay = {g.invoke(turn(), thread(key))["__interrupt__"][0].id: "yes"}
    [delete] = answer(g, key, **pay)["__interrupt__"]
    if delete.id in pay:
        missing("this LangGraph gives all questions of a node one ID")
    with pytest.raises(CheckpointConflict, match="is not open"):
        answer(g, key, **pay)
    with pytest.raises(CheckpointConflict, match="is not open"):
        asyncio.run(g.ainvoke(Command(resume=pay), g.get_state(thread(key)).config))
    assert answer(g, key, **pay, **{delete.id: "no"}) == turn("yes", "no")
    assert answer(g, key, **pay) == turn("yes", "no")


@pytest.mark.parametrize("nested", [False, True])
def test_a_late_copy_that_can_answer_nothing_is_ignored(rf: redfence.Client, key: str, nested: bool) -> None:
    steps = StateGraph(State).add_sequence([("first", ask("Draft?")), ("second", two_questions)])
    steps.add_edge(START, "first")
    g = exclusive(graph(InMemorySaver(), steps.compile()) if nested else steps.compile(InMemorySaver()), rf)
    draft = {g.invoke(turn(), thread(key))["__interrupt__"][0].id: "draft"}
    answer(g, key, **draft)
    for question in ("Pay?", "Delete?"):
        [still_open] = answer(g, key, **draft)["__interrupt__"]
        assert still_open.value == question
        result = answer(g, key, **{still_open.id: question})
    assert result == turn("draft", "Pay?", "Delete?")


def test_answers_to_parallel_questions_may_accumulate(rf: redfence.Client, key: str) -> None:
    builder = StateGraph(State).add_node("a", ask("a?")).add_node("b", ask("b?"))
    g = exclusive(builder.add_edge(START, "a").add_edge(START, "b").compile(InMemorySaver()), rf)
    a, b = ({each.id: each.value} for each in g.invoke(turn(), thread(key))["__interrupt__"])
    for _ in range(2):
        assert [each.id for each in answer(g, key, **a)["__interrupt__"]] == list(b)
    assert answer(g, key, **a, **b) == turn("a?", "b?")


def test_an_old_answer_does_not_reach_a_question_after_a_subgraph(rf: redfence.Client, key: str) -> None:
    inner = graph(None, ask("Inner?"))

    def node(state: State) -> Any:
        return turn(interrupt("Pay?"), inner.invoke(turn()), interrupt("Delete?"))

    g = exclusive(graph(InMemorySaver(), node), rf)
    pay = {g.invoke(turn(), thread(key))["__interrupt__"][0].id: "yes"}
    second = {answer(g, key, **pay)["__interrupt__"][0].id: "ok"}
    with pytest.raises(CheckpointConflict, match="is not open"):
        answer(g, key, **pay, **second)
    assert answer(g, key, **second)["__interrupt__"][0].value == "Delete?"
