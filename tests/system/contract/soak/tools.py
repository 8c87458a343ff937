"""One turn of an agent, in which a random mix of tools adds to one list at once. Its caller holds the lock."""

import asyncio
import random
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial

from harness.parallel_tools import KINDS, Tool

import redfence
from soak.plan import TOOLS_KEY

TOOLS = 3


async def turn(rf, recorder):
    # Its exit waits for the jobs, even if the turn is cancelled. No lease would cover one that began after the block.
    with ThreadPoolExecutor(TOOLS) as pool:
        calls = []
        for kind in random.choices(KINDS, k=TOOLS):
            tool = Tool(rf, TOOLS_KEY, uuid.uuid4().hex, pool, partial(_attempt, recorder, kind))
            calls.append(_repeat(getattr(tool, kind)))
        outcomes = await asyncio.gather(*calls, return_exceptions=True)
    for outcome in outcomes:
        if isinstance(outcome, BaseException):
            raise outcome


async def _repeat(attempt):
    """Without faults, only the write of another tool of this turn can refuse it."""
    for _ in range(TOOLS):
        with suppress(redfence.Fenced):
            return await attempt()


@contextmanager
def _attempt(recorder, kind):
    mark = uuid.uuid4().hex[:10]

    def change(old):
        time.sleep(random.uniform(0, 0.05))
        return [*(old or []), mark]

    with recorder.call("update", kind, keys=[TOOLS_KEY], mark=mark):
        yield change
