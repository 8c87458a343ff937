"""Refuses an input that refers to a state which its thread has left.

An answer to an interrupt does not say which question it answers. If it waits for the lock while another run
reaches the next question, it would answer that one. So the state is read when the input arrives, and again
under the lock.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import BaseCheckpointSaver
from langgraph.types import Command, StateSnapshot

from ._answers import misdirected
from ._backlog import without_waiting
from ._conflict import CheckpointConflict
from ._writer import from_node

UPDATE = object()
"""Stands for the input of `update_state` and `bulk_update_state`."""

_COORDINATES = ("checkpoint_id", "checkpoint_ns", "checkpoint_map")


@dataclass(frozen=True)
class Premise:
    """An input that refers to the latest state of a thread."""

    graph: Any
    input: Any
    thread: str
    config: RunnableConfig
    checkpoint: object = None
    """The checkpoint of the outermost graph that the input names."""

    @classmethod
    def of(cls, graph: Any, input: Any, thread: str, config: RunnableConfig) -> Premise | None:
        """Returns `None` for a new input, for a branch from a named checkpoint, and for a graph without a saver."""
        values = config["configurable"]
        continues = (input is None or input is UPDATE) and not values.get("checkpoint_id")
        if not (continues or isinstance(input, Command)) or from_node(config):
            return None
        own = getattr(graph, "checkpointer", False)
        if own is False or not isinstance(values.get("__pregel_checkpointer", own), BaseCheckpointSaver):
            return None
        latest = {name: value for name, value in values.items() if name not in _COORDINATES}
        named = None if values.get("checkpoint_ns") else values.get("checkpoint_id")
        return cls(graph, input, thread, {"configurable": {"thread_id": thread, **latest}}, named)

    def read(self) -> StateSnapshot:
        """The state as it is saved now. Waiting for a run's queued writes would show a later one."""
        with without_waiting():
            state: StateSnapshot = self.graph.get_state(self.config, subgraphs=self._has_readable_subgraphs())
        return state

    async def aread(self) -> StateSnapshot:
        """As `read`."""
        with without_waiting():
            state: StateSnapshot = await self.graph.aget_state(self.config, subgraphs=self._has_readable_subgraphs())
        return state

    def check(self, before: StateSnapshot, after: StateSnapshot) -> None:
        """Raises `CheckpointConflict` unless the input means the same in both states and to LangGraph."""
        if not self._means_the_same(before, after):
            raise CheckpointConflict(
                f"thread {self.thread!r} moved on while this input waited for its lock, so the input was not applied; "
                "it may be a duplicate: read the latest state before you send it again"
            )
        is_branch = self.checkpoint and self.checkpoint != _checkpoint_id(after)
        if not is_branch and (closed := misdirected(self.input, after)):
            raise CheckpointConflict(
                f"interrupt {closed[0]} of thread {self.thread!r} is not open and could answer another question, "
                "so the input was not applied; it may be a duplicate: read the latest state and answer its interrupts"
            )

    def _means_the_same(self, before: StateSnapshot, after: StateSnapshot) -> bool:
        if _position(before) == _position(after) or _is_answer_by_id(self.input, before, after):
            return True
        return self.input is UPDATE and _is_update_still_valid(before, after)

    def _has_readable_subgraphs(self) -> bool:
        """LangGraph fails to read a wrapped subgraph without checkpoints, and would call a remote one."""
        subgraphs = self.graph.get_subgraphs(recurse=True)
        return all(getattr(subgraph, "checkpointer", False) is not False for _, subgraph in subgraphs)


def _position(state: StateSnapshot) -> object:
    """A node can ask several questions, and a subgraph can take many steps, under one checkpoint."""
    subgraphs = [_position(task.state) for task in state.tasks if isinstance(task.state, StateSnapshot)]
    return _checkpoint_id(state), _questions(state), subgraphs


def _checkpoint_id(state: StateSnapshot) -> object:
    return state.config["configurable"].get("checkpoint_id")


def _questions(state: StateSnapshot) -> dict[str, str]:
    """Older versions of LangGraph give all questions of a node one ID. Values need not support `==`."""
    return {each.id: re.sub(r" at 0x[0-9a-fA-F]+", "", repr(each.value)) for each in state.interrupts}


def _is_answer_by_id(input: Any, before: StateSnapshot, after: StateSnapshot) -> bool:
    """Whether the input answers only questions that it names, and that are still open."""
    if not isinstance(input, Command) or not isinstance(input.resume, Mapping) or not input.resume:
        return False
    asked, still_open = _questions(before), _questions(after)
    return all(id_ in still_open and asked.get(id_, still_open[id_]) == still_open[id_] for id_ in input.resume)


def _is_update_still_valid(before: StateSnapshot, after: StateSnapshot) -> bool:
    """Updates queue behind finished runs and behind each other, but must not decide a step that a run paused at."""
    updated = (after.metadata or {}).get("source") == "update" and _checkpoint_id(after) != _checkpoint_id(before)
    return not after.tasks or (updated and not after.interrupts)
