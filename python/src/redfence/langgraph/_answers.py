"""Finds answers by interrupt ID that LangGraph would give to another question.

An interrupt's ID is a hash of its task's namespace and of the number of answers that the task has. For the sake of
older checkpoints, LangGraph also accepts the ID of a task's first question as the answer to each later one.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from langgraph.types import Command, Interrupt, StateSnapshot

_ID = re.compile("[0-9a-f]{32}")

# How many questions of one task are recognized.
_MAX_QUESTIONS = 1000


def misdirected(input: Any, state: StateSnapshot) -> list[str]:
    """The IDs in `input` that name no open interrupt, and that may answer one which `input` does not name."""
    resume = input.resume if isinstance(input, Command) else None
    if not isinstance(resume, dict) or not all(isinstance(id_, str) and _ID.fullmatch(id_) for id_ in resume):
        return []
    pending = {each.id for each in state.interrupts}
    closed = resume.keys() - pending
    if not closed:
        return []
    waiting = list(_namespaces(state))
    askers = {id_: _asker(id_, waiting) for id_ in pending}
    # The state does not show every task, such as one of a graph that a tool calls.
    if any(askers[id_] is None for id_ in pending - resume.keys()):
        return sorted(closed)
    answered = {askers[id_] for id_ in pending & resume.keys()}
    return sorted(closed & {_id(each, 0) for each in waiting if each not in answered})


def _namespaces(state: StateSnapshot) -> Iterator[str]:
    """Those of the tasks that wait for an answer, to their own question or to that of a subgraph."""
    parent = state.config["configurable"].get("checkpoint_ns")
    for task in (task for task in state.tasks if task.interrupts):
        yield f"{parent}|{task.name}:{task.id}" if parent else f"{task.name}:{task.id}"
        if isinstance(task.state, StateSnapshot):
            yield from _namespaces(task.state)


def _asker(id_: str, namespaces: list[str]) -> str | None:
    return next((each for answers in range(_MAX_QUESTIONS) for each in namespaces if _id(each, answers) == id_), None)


def _id(namespace: str, answers: int) -> str:
    return Interrupt.from_ns(None, f"{namespace}|{answers}" if answers else namespace).id
