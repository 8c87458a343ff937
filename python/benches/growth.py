"""Measures what calls cost at a usual size, and at ten times that. A ratio of about 10 is linear.

    pip install filelock redis redlock-py
    python python/benches/growth.py [URL_OF_AN_EMPTY_POSTGRESQL_DATABASE]

Needs Linux, redis-server and a release build of redfence. Each measurement has a server and a Redis of its own.
"""

from __future__ import annotations

import cProfile
import os
import pstats
import re
import sys
import tempfile
import time
import warnings
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, cast

import redis
from servers import redis_server

import redfence

MIB = 1 << 20
CLIENTS = 20


def main() -> None:
    # No other process uses these stores.
    warnings.simplefilter("ignore", redfence.SharingWarning)
    cases: list[tuple[str, int, Callable[[int], float]]] = [
        ("A JSON value of N objects on SQLite: MiB of server memory", 68_000, partial(json_value, None)),
        ("N tasks of 1 MiB, claimed three times and purged: MiB left in Redis", 4, receipts),
        ("`$in` with N IDs over N values on SQLite: seconds", 6_000, partial(long_filter, None)),
        ("N waiters for a budget: Redis commands", 60, budget_waiters),
        ("`lock_in_order` with N names: Python calls", 110, ordered_locks),
        ("`memory.query` of N values: Redis commands", 2_000, query_pages),
    ]
    for url in sys.argv[1:]:
        cases.append(("The JSON value on PostgreSQL: MiB of server memory", 68_000, partial(json_value, url)))
        cases.append(("`$in` with N IDs over N values on PostgreSQL: seconds", 6_000, partial(long_filter, url)))
    print("| Case | N | At N | At 10 N | Ratio |\n|---|---|---|---|---|")
    for name, size, measure in cases:
        usual = measure(size)
        large = measure(10 * size)
        print(f"| {name} | {size:,} | {usual:,.2f} | {large:,.2f} | {large / usual:.1f} |", flush=True)


def json_value(store: str | None, objects: int) -> float:
    with on_store(store) as rf:
        before = peak_bytes()
        rf.memory.write("rows", {"rows": [{"id": 1, "ok": True}] * objects})
        return (peak_bytes() - before) / MIB


def receipts(count: int) -> float:
    with on_redis() as (rf, info):
        before = info("used_memory")
        tasks = rf.tasks("documents")
        for number in range(count):
            tasks.add(str(number), b"x" * MIB)
        for attempt in range(3 * count):
            claim = tasks.claim("worker")
            assert claim is not None, attempt
            if claim.attempt == 3:
                claim.complete()
            else:
                claim.give_back()
        tasks.purge()
        return (info("used_memory") - before) / MIB


def long_filter(store: str | None, count: int) -> float:
    with on_store(store) as rf:
        fill(rf, count)
        before = time.perf_counter()
        for _ in range(10):
            assert not rf.memory.query(filter={"id": {"$in": list(range(count, 2 * count))}})
        return (time.perf_counter() - before) / 10


def budget_waiters(count: int) -> float:
    with on_redis() as (rf, info), ThreadPoolExecutor(count) as pool:
        rf.budget("tokens").open(4)
        # One client keeps only 32 requests waiting at the server.
        clients = [redfence.Client(rf.url) for _ in range(CLIENTS)]

        def spend(number: int) -> None:
            with clients[number % CLIENTS].budget("tokens").reserve(1, wait=600) as reservation:
                time.sleep(0.05)
                reservation.settle(0)

        before = info("total_commands_processed")
        list(pool.map(spend, range(count)))
        commands = info("total_commands_processed") - before
        for client in clients:
            client.close()
        return commands


def ordered_locks(count: int) -> float:
    with on_store(None) as rf, cProfile.Profile() as profile:
        with rf.lock_in_order([f"lock/{number}" for number in range(count)], ttl=120):
            pass
    return float(cast("Any", pstats.Stats(profile)).total_calls)


def query_pages(count: int) -> float:
    with on_redis() as (rf, info):
        fill(rf, count)
        before = info("total_commands_processed")
        assert len(rf.memory.query(limit=count)) == count
        return info("total_commands_processed") - before


def fill(rf: redfence.Client, count: int) -> None:
    for start in range(0, count, 500):
        keys = [f"{number:06}" for number in range(start, start + 500)]
        rf.memory.update_all(keys, lambda values: {key: {"id": int(key)} for key in values})


@contextmanager
def on_store(store: str | None) -> Iterator[redfence.Client]:
    with tempfile.TemporaryDirectory() as folder, redfence.local(store=store or f"sqlite:{folder}/store") as rf:
        rf.memory.write("warm", 1)
        yield rf


@contextmanager
def on_redis() -> Iterator[tuple[redfence.Client, Callable[[str], float]]]:
    with redis_server() as url, on_store(f"{url}?trust_settings=yes") as rf, redis.Redis.from_url(url) as store:
        yield rf, lambda field: float(cast("dict[str, Any]", store.info())[field])


def server_file(name: str) -> str:
    """A file of the server in /proc. It is the only child of this process, in a case without Redis."""
    (server,) = Path(f"/proc/self/task/{os.getpid()}/children").read_text().split()
    return Path("/proc", server, name).read_text()


def peak_bytes() -> int:
    (kilobytes,) = re.findall(r"VmHWM:\s*(\d+)", server_file("status"))
    return int(kilobytes) * 1024


if __name__ == "__main__":
    main()
