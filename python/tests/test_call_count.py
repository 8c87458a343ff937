"""The client's CPU time is mostly that of its Python calls. Unlike a time, their number can be asserted."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable
from types import FrameType

import redfence

MAX_CALLS = 400

ROUNDS = 20


def calls_of(work: Callable[[], None]) -> Counter[str]:
    """How often this thread enters each Python function. Each resumption of a generator counts."""
    calls: Counter[str] = Counter()

    def count(frame: FrameType, event: str, argument: object) -> None:
        if event == "call":
            calls[f"{frame.f_globals.get('__name__')}.{frame.f_code.co_name}"] += 1

    previous = sys.getprofile()
    sys.setprofile(count)
    try:
        work()
    finally:
        sys.setprofile(previous)
    return calls


def test_the_block_of_the_readme_makes_few_python_calls(server: redfence.Server, key: str) -> None:
    def block() -> None:
        with rf.lock(key):
            rf.memory.write(key, rf.memory.get(key, 0) + 1)

    with redfence.Client(server.url) as rf:
        rounds = [calls_of(block) for _ in range(ROUNDS)]
        assert rf.memory.get(key) == ROUNDS
    # A new connection, the start of the heartbeat thread or a garbage collection only adds calls to a round.
    fewest = min(rounds, key=Counter.total)
    assert 0 < fewest.total() <= MAX_CALLS, fewest.most_common()
