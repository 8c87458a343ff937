"""Compares updates by separate processes with sqlite3, filelock, a WATCH loop and redis-py's Lock.

    pip install filelock redis redlock-py
    python python/benches/processes.py

Needs redis-server and a release build of redfence. The candidates take turns, so load affects them alike.
"""

from __future__ import annotations

import itertools
import multiprocessing
import os
import sqlite3
import statistics
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing.synchronize import Barrier
from pathlib import Path
from typing import Any, NamedTuple

import filelock
import redis
from peers import redis_server

import redfence

ROUNDS = 3
TOTAL = 1500

Change = Callable[[Any], int]

# Called once in each process, with a new counter's name. The result updates that counter, and returns its new value.
Candidate = Callable[[str], Callable[[Change], int]]


class Run(NamedTuple):
    """Times are in seconds."""

    elapsed: float
    longest_wait: float
    runs: int


def main() -> None:
    names = map(str, itertools.count())
    with tempfile.TemporaryDirectory() as top, redfence.shared(directory=Path(top, "shared")) as rf:
        on_disk = {
            "filelock and a synced file": partial(on_file, top),
            "sqlite3": partial(on_sqlite, top),
            "update": partial(on_redfence, rf.url, False),
            "update with lock=True": partial(on_redfence, rf.url, True),
        }
        compare("On disk", on_disk, 3, partial(next, names))
    with redis_server() as url, redfence.local(nodes=url, store=f"{url}?trust_settings=yes") as rf:
        in_redis = {
            "WATCH loop": partial(on_watch, url),
            "redis-py's Lock": partial(on_redis_lock, url),
            "update": partial(on_redfence, rf.url, False),
            "update with lock=True": partial(on_redfence, rf.url, True),
        }
        for processes in (3, 30):
            compare("In Redis", in_redis, processes, partial(next, names))


def compare(title: str, candidates: dict[str, Candidate], processes: int, new_name: Callable[[], str]) -> None:
    rounds = [[count(candidate, new_name(), processes) for candidate in candidates.values()] for _ in range(ROUNDS)]
    medians = [Run(*map(statistics.median, zip(*runs, strict=True))) for runs in zip(*rounds, strict=True)]
    print(f"\n{title}, {processes} processes:\n")
    print("| | ms per update | ratio | longest wait | runs per update |\n|---|---|---|---|---|")
    for label, run in zip(candidates, medians, strict=True):
        cells = f"{run.elapsed * 1000 / TOTAL:.2f} | {run.elapsed / medians[0].elapsed:.2f}"
        print(f"| {label} | {cells} | {run.longest_wait * 1000:.0f} ms | {run.runs / TOTAL:.2f} |")


def count(candidate: Candidate, name: str, processes: int) -> Run:
    """Counts to TOTAL."""
    context = multiprocessing.get_context("fork")
    with ProcessPoolExecutor(processes, context, set_start, (context.Barrier(processes),)) as pool:
        shares = [pool.submit(count_share, candidate, name, TOTAL // processes) for _ in range(processes)]
        begun, ended, waits, runs, counts = zip(*(share.result() for share in shares), strict=True)
    assert max(counts) == TOTAL, "an update was lost"
    return Run(max(ended) - min(begun), max(waits), sum(runs))


start: Barrier


def set_start(barrier: Barrier) -> None:
    global start
    start = barrier


def count_share(candidate: Candidate, name: str, updates: int) -> tuple[float, float, float, int, int]:
    runs = 0

    def increment(old: Any) -> int:
        nonlocal runs
        runs += 1
        return int(old or 0) + 1

    update = candidate(name)
    start.wait()
    times = [time.monotonic()]
    for _ in range(updates):
        latest = update(increment)
        times.append(time.monotonic())
    return times[0], times[-1], max(b - a for a, b in itertools.pairwise(times)), runs, latest


def on_redfence(url: str, lock: bool, name: str) -> Callable[[Change], int]:
    return partial(redfence.Client(url).memory.update, name, lock=lock)


def on_file(top: str, name: str) -> Callable[[Change], int]:
    file = Path(top, name)
    file.touch()
    lock = filelock.FileLock(f"{file}.lock")
    directory = os.open(top, os.O_RDONLY)

    def update(change: Change) -> int:
        with lock, open(f"{file}.new", "w") as new:
            value = change(file.read_text())
            print(value, file=new, flush=True)
            os.fsync(new.fileno())
            os.replace(new.name, file)
            os.fsync(directory)
        return value

    return update


def on_sqlite(top: str, name: str) -> Callable[[Change], int]:
    database = sqlite3.connect(Path(top, name), timeout=120, isolation_level=None)
    with filelock.FileLock(Path(top, "set-up")):
        database.executescript(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; CREATE TABLE IF NOT EXISTS t (key PRIMARY KEY, n)"
        )

    def update(change: Change) -> int:
        database.execute("BEGIN IMMEDIATE")
        value = change(database.execute("SELECT max(n) FROM t").fetchone()[0])
        database.execute("INSERT INTO t VALUES (0, ?) ON CONFLICT DO UPDATE SET n = excluded.n", [value])
        database.execute("COMMIT")
        return value

    return update


def on_watch(url: str, name: str) -> Callable[[Change], int]:
    client = redis.Redis.from_url(url)

    def attempt(change: Change, pipeline: Any) -> int:
        value = change(pipeline.get(name))
        pipeline.multi()
        pipeline.set(name, value)
        return value

    return lambda change: client.transaction(partial(attempt, change), name, value_from_callable=True)


def on_redis_lock(url: str, name: str) -> Callable[[Change], int]:
    client = redis.Redis.from_url(url)

    def update(change: Change) -> int:
        with client.lock(f"lock:{name}", timeout=30):
            value = change(client.get(name))
            client.set(name, value)
        return value

    return update


if __name__ == "__main__":
    main()
