"""Runs two ways to change a value against each other, in the order that loses an update."""

import asyncio
import itertools
from dataclasses import dataclass, replace

from table import TABLE, Way, ways
from writers import WRITERS

POLL = 0.01


@dataclass
class Pair:
    """The first way reads, the second makes a whole change or waits, and then the first writes."""

    first: Way
    second: Way

    def __str__(self):
        return f"{self.first}:{self.second}"

    async def count(self, deployment, start):
        """The counter after both increments were acknowledged. If `start` is 0, it begins without a value."""
        key = f"{self.first}.{self.second}"
        if start:
            (await deployment.witness.call(f"PUT /v1/memory/{key}", str(start))).ok()
        first = WRITERS[self.first.interface](deployment, self.first, key, "first")
        second = WRITERS[self.second.interface](deployment, self.second, key, "second")
        second.may_write.set()
        async with asyncio.TaskGroup() as group:
            group.create_task(first.increment())
            await first.has_read.wait()
            overtaking = group.create_task(second.increment())
            if first.lock and first.lock == second.lock:
                await _await_waiter(deployment, first.lock, second)
            elif self.first.reserves and self.second.yields:
                await second.has_read.wait()
            else:
                await overtaking
            first.may_write.set()
        return (await deployment.witness.call(f"GET /v1/memory/{key}")).ok()


def all_pairs():
    forms = list(itertools.chain(*ways().values()))
    return [Pair(first, second) for first in forms for second in forms]


def covering_pairs():
    """Each form is overtaken by each way, whose interfaces take turns."""
    by_way = ways().values()
    firsts = enumerate(itertools.chain(*by_way))
    return [Pair(first, forms[turn % len(forms)]) for turn, first in firsts for forms in by_way]


def pairs_of_kinds():
    """The guides' examples with a lease, under each other kind: against themselves, an update and a lock's holder."""
    forms = {str(way): way for way in itertools.chain(*ways().values())}
    rivals = [forms["python.update"], forms["http.lease"]]
    kinds = [kind for kind in TABLE["kinds"] if kind != "lock"]
    names = ["lease-update", "lease-and-version"]
    pairs = []
    for client, name, kind in itertools.product(["python", "python-async"], names, kinds):
        way = replace(forms[f"{client}.{name}"], kind=kind, lock="other")
        if kind == "claim":
            way = replace(way, lock=None, task=True, reserves=False, yields=True)
        pairs += [Pair(way, way), *(Pair(way, rival) for rival in rivals), *(Pair(rival, way) for rival in rivals)]
    return pairs


async def _await_waiter(deployment, lock, waiter):
    while True:
        await asyncio.sleep(POLL)
        assert not waiter.reads, "both writers have the lock"
        if (await deployment.witness.call(f"GET /v1/locks/{lock}")).ok()["waiters"]:
            return
