"""Times the client beside its peers, and prints the ratios.

    pip install filelock huey "psycopg[binary]" "redis[hiredis]" redlock-py rq
    python python/benches/compare.py

Needs redis-server, openssl and a release build of redfence. With an empty database in PGURL, it also times PostgreSQL.
The candidates take turns, so load affects them alike.
All processes work for a fixed time, which is divided by the operations that have ended in it. So a peer is not charged
while its waiters sleep; the longest wait shows that. On disk, every candidate syncs each update.
"""

from __future__ import annotations

import argparse
import itertools
import multiprocessing
import os
import statistics
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from multiprocessing.synchronize import Barrier
from pathlib import Path
from typing import NamedTuple

import candidates
from candidates import Candidate, Place
from servers import delayed, redis_server, tls_server

import redfence

# The candidates that do the same work. The first is the peer.
Group = dict[str, Candidate]

LOCKED: Group = {
    "with lock: get, write": candidates.block,
    "update(lock=True)": partial(candidates.update, lock=True),
    "async update(lock=True)": partial(candidates.async_update, lock=True),
}
OPTIMISTIC: Group = {"update": candidates.update, "async update": candidates.async_update}
FILES: Group = {"filelock": candidates.locked_file, "update_file": candidates.update_file}
ON_REDIS: list[Group] = [
    {"redis-py's Lock": candidates.redis_py_lock, **LOCKED},
    {"WATCH loop": candidates.watch_loop, **OPTIMISTIC},
]
SETTINGS: dict[str, list[Group]] = {
    "remote": ON_REDIS,
    "loopback": [*ON_REDIS, {"RQ": candidates.rq_task, "task": candidates.task}],
    "quorum": [{"redlock-py": candidates.redlock_py, **LOCKED}],
    "shared": [
        {**FILES, **LOCKED},
        {"sqlite3": candidates.sqlite_transaction, **OPTIMISTIC},
        {"huey": candidates.huey_task, "task": candidates.task},
    ],
    "large-directory": [FILES],
    "tls": ON_REDIS,
}
if "PGURL" in os.environ:
    SETTINGS["postgres"] = [{"SELECT FOR UPDATE": candidates.postgres_transaction, **LOCKED, **OPTIMISTIC}]

names = (f"name-{os.getpid()}-{number}" for number in itertools.count())
start: Barrier


class Run(NamedTuple):
    """Times are in seconds."""

    per_operation: float
    longest_wait: float


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--settings", nargs="+", choices=SETTINGS, default=list(SETTINGS))
    parser.add_argument("--processes", nargs="+", type=int, default=[1, 3])
    parser.add_argument("--bytes", type=int, default=1, help="the least size of a value")
    parser.add_argument("--seconds", type=float, default=0.3, help="the length of one measurement")
    parser.add_argument("--rounds", type=int, default=7)
    arguments = parser.parse_args()
    context = multiprocessing.get_context("spawn")
    for setting, processes in itertools.product(arguments.settings, arguments.processes):
        print(f"\n{setting}, processes: {processes}\n")
        print("| | µs | ratio | its range | longest wait |\n|---|---|---|---|---|")
        pool = ProcessPoolExecutor(processes, context, set_start, (context.Barrier(processes),))
        with deployed(setting, arguments.bytes) as place, pool:
            for group in SETTINGS[setting]:
                runs: dict[str, list[Run]] = {label: [] for label in group}
                for _, label in itertools.product(range(arguments.rounds), group):
                    runs[label].append(measure(pool, processes, group[label], place, arguments.seconds))
                report(runs)


@contextmanager
def deployed(setting: str, value_bytes: int) -> Iterator[Place]:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        if setting == "large-directory":
            for number in range(10_000):
                (folder / f"note-{number}.md").touch()
        if setting in ("shared", "large-directory"):
            rf = stack.enter_context(redfence.shared(directory=folder / "shared"))
            yield Place(rf.url, folder, value_bytes)
            return
        if setting == "postgres":
            database = os.environ["PGURL"]
            os.environ["REDFENCE_BACKEND"] = database
            stack.callback(os.environ.pop, "REDFENCE_BACKEND")
            rf = stack.enter_context(redfence.local(store=database))
            yield Place(rf.url, folder, value_bytes, store=database)
            return
        store = stack.enter_context(redis_server())
        if setting == "tls":
            yield Place(stack.enter_context(tls_server(store, folder)), folder, value_bytes, (store,), store)
            return
        if setting == "remote":
            store = stack.enter_context(delayed(store, 0.001))
        nodes = [store]
        if setting == "quorum":
            nodes = [stack.enter_context(redis_server()) for _ in range(3)]
        rf = stack.enter_context(redfence.local(nodes=nodes, store=f"{store}?trust_settings=yes"))
        yield Place(rf.url, folder, value_bytes, tuple(nodes), store)


def measure(pool: ProcessPoolExecutor, processes: int, candidate: Candidate, place: Place, seconds: float) -> Run:
    name = next(names)
    shares = [pool.submit(repeat, candidate, place, name, seconds) for _ in range(processes)]
    counts = []
    waits = []
    in_time = 0
    for share in shares:
        own_counts, times = share.result()
        counts += own_counts
        waits += [end - begin for begin, end in itertools.pairwise(times)]
        in_time += sum(end <= times[0] + seconds for end in times[1:])
    if sorted(counts) != list(range(1, len(counts) + 1)):
        raise SystemExit(f"{candidate} has lost an update")
    return Run(seconds / max(1, in_time), max(waits))


def set_start(barrier: Barrier) -> None:
    global start
    start = barrier


def repeat(candidate: Candidate, place: Place, name: str, seconds: float) -> tuple[list[int], list[float]]:
    """The counts that one process has written, and the times of its start and of each operation's end."""
    operation = candidate(place, name)
    start.wait(60)
    counts = []
    times = [time.monotonic()]
    while times[-1] < times[0] + seconds:
        value = operation()
        times.append(time.monotonic())
        if value is not None:
            counts.append(int(value))
    return counts, times


def report(runs: dict[str, list[Run]]) -> None:
    peer = next(iter(runs.values()))
    for label, own in runs.items():
        ratios = [ours.per_operation / theirs.per_operation for ours, theirs in zip(own, peer, strict=True)]
        micros = statistics.median(run.per_operation for run in own) * 1e6
        wait = statistics.median(run.longest_wait for run in own) * 1e3
        spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
        print(f"| {label} | {micros:.0f} | {statistics.median(ratios):.2f} | {spread} | {wait:.0f} ms |", flush=True)


if __name__ == "__main__":
    main()
