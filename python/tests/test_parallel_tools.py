"""Random mixes of tools change one list under one lock, in an order that the seed decides."""

import asyncio
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial

import pytest
from harness.parallel_tools import KINDS, Tool
from support import LIMIT

import redfence

TOOLS = 4
NOTES_OF_A_TOOL = 2

pytestmark = pytest.mark.anyio


class Turn:
    """Stops each tool between its read and its write. Only one tool runs at a time."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.kinds = self.rng.choices(KINDS, k=TOOLS)
        self.acknowledged = []
        self.needless_refusals = []
        self._stopped = {}
        self._has_stopped = asyncio.Semaphore(0)
        self._loop = asyncio.get_running_loop()

    async def run(self, rf, key, pool):
        tasks = []
        for number, kind in enumerate(self.kinds):
            name = f"{kind}-{number}"
            tool = Tool(rf, key, name, pool, partial(self._attempt, name))
            tasks.append(asyncio.create_task(self._add_notes(getattr(tool, kind))))
            await self._has_stopped.acquire()
        while self._stopped:
            self._stopped.pop(self.rng.choice(sorted(self._stopped))).set()
            await self._has_stopped.acquire()
        await asyncio.gather(*tasks)

    async def _add_notes(self, attempt):
        try:
            for _ in range(NOTES_OF_A_TOOL):
                # Each refusal needs another tool's write.
                for _ in range(TOOLS * NOTES_OF_A_TOOL):
                    with suppress(redfence.Fenced):
                        await attempt()
                        break
        finally:
            self._has_stopped.release()

    @contextmanager
    def _attempt(self, name):
        seen = len(self.acknowledged)
        note = f"{name} after {seen}"

        def change(old):
            may_go_on = threading.Event()
            self._stopped[name] = may_go_on
            self._loop.call_soon_threadsafe(self._has_stopped.release)
            assert may_go_on.wait(LIMIT)
            return [*(old or []), note]

        try:
            yield change
        except redfence.Fenced:
            if len(self.acknowledged) == seen:
                self.needless_refusals.append(note)
            raise
        self.acknowledged.append(note)


async def check(rf, key, seed):
    turn = Turn(seed)
    with ThreadPoolExecutor(TOOLS) as pool:
        async with rf.lock(key):
            # The block has not read the key, has read it, or has also written it.
            if seed % 3 > 0:
                await rf.memory.get(key)
            if seed % 3 > 1:
                await rf.memory.write(key, [])
            await turn.run(rf, key, pool)
    found = await rf.memory.get(key)
    assert (found, turn.needless_refusals) == (turn.acknowledged, []), f"seed {seed}: {turn.kinds}"
    assert len(found) == TOOLS * NOTES_OF_A_TOOL, f"seed {seed}: {turn.kinds}"


@pytest.mark.parametrize("seeds", [range(12), pytest.param(range(12, 200), marks=pytest.mark.long)], ids=str)
async def test_every_acknowledged_note_is_kept_and_only_outdated_ones_are_refused(arf, key, seeds):
    for seed in seeds:
        await check(arf, f"{key}/{seed}/notes", seed)
