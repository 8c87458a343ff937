"""The operations that `compare.py` times: those of redfence, and the same work with its peers."""

from __future__ import annotations

import asyncio
import itertools
import logging
import os
import sqlite3
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import Any

import filelock
import huey
import psycopg
import redis
import redlock
import rq

import redfence


@dataclass(frozen=True)
class Place:
    """Where the candidates of one table keep their locks and values."""

    server: str
    folder: Path
    value_bytes: int
    nodes: tuple[str, ...] = ()
    store: str = ""

    def increment(self, old: str | bytes | None) -> str:
        """A counter is a number, padded with spaces."""
        return str(int(old or 0) + 1).ljust(self.value_bytes)


# Returns the counter's new value, or `None` for a task.
Operation = Callable[[], str | None]

# Called in each process, with the name of a new counter or queue.
Candidate = Callable[[Place, str], Operation]

client = cache(redfence.Client)
connection = cache(redis.Redis.from_url)
postgres_connection = cache(partial(psycopg.connect, autocommit=True))
event_loop = cache(asyncio.new_event_loop)


def block(place: Place, name: str) -> Operation:
    rf = client(place.server)

    def run() -> str:
        with rf.lock(name):
            value = place.increment(rf.memory.get(name))
            rf.memory.write(name, value)
        return value

    return run


def update(place: Place, name: str, lock: bool = False) -> Operation:
    memory = client(place.server).memory
    return lambda: memory.update(name, place.increment, lock=lock)


def async_update(place: Place, name: str, lock: bool = False) -> Operation:
    memory = client(place.server).asynchronous.memory
    return lambda: event_loop().run_until_complete(memory.update(name, place.increment, lock=lock))


def update_file(place: Place, name: str) -> Operation:
    return lambda: client(place.server).update_file(place.folder / name, place.increment)


def task(place: Place, name: str) -> Operation:
    queue = client(place.server).tasks(name)
    numbers = itertools.count()

    def run() -> None:
        queue.add(f"{os.getpid()}-{next(numbers)}", "payload")
        claim = queue.claim("worker", wait=5)
        assert claim is not None
        claim.complete()

    return run


def increment_in_redis(place: Place, name: str) -> str:
    store: Any = connection(place.store)
    value = place.increment(store.get(name))
    store.set(name, value)
    return value


def redis_py_lock(place: Place, name: str) -> Operation:
    def run() -> str:
        with connection(place.nodes[0]).lock(f"lock:{name}", timeout=10):
            return increment_in_redis(place, name)

    return run


def redlock_py(place: Place, name: str) -> Operation:
    manager = redlock.Redlock([connection(node) for node in place.nodes], retry_count=1000, retry_delay=0.05)

    def run() -> str:
        lock = manager.lock(f"lock:{name}", 10_000)
        value = increment_in_redis(place, name)
        manager.unlock(lock)
        return value

    return run


def watch_loop(place: Place, name: str) -> Operation:
    store: Any = connection(place.store)

    def attempt(pipeline: Any) -> str:
        value = place.increment(pipeline.get(name))
        pipeline.multi()
        pipeline.set(name, value)
        return value

    return lambda: store.transaction(attempt, name, value_from_callable=True)


def rq_task(place: Place, name: str) -> Operation:
    logging.disable(logging.INFO)
    store = connection(place.store)
    queue = rq.Queue(name, connection=store)
    worker = rq.SimpleWorker([queue], connection=store)

    def run() -> None:
        queue.enqueue(len, "payload")
        worker.execute_job(*rq.Queue.dequeue_any([queue], 5, connection=store))

    return run


@cache
def directory(folder: Path) -> int:
    return os.open(folder, os.O_RDONLY)


def locked_file(place: Place, name: str) -> Operation:
    file = place.folder / name
    file.touch()
    lock = filelock.FileLock(f"{file}.lock")

    def run() -> str:
        with lock, open(f"{file}.new", "w") as new:
            value = place.increment(file.read_text())
            new.write(value)
            new.flush()
            os.fsync(new.fileno())
            os.replace(new.name, file)
            os.fsync(directory(place.folder))
        return value

    return run


def sqlite_transaction(place: Place, name: str) -> Operation:
    database = sqlite3.connect(place.folder / "peer.sqlite", timeout=120, isolation_level=None)
    with filelock.FileLock(place.folder / "set-up"):
        database.executescript(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; CREATE TABLE IF NOT EXISTS t (key PRIMARY KEY, n)"
        )

    def run() -> str:
        database.execute("BEGIN IMMEDIATE")
        value = place.increment(database.execute("SELECT max(n) FROM t WHERE key = ?", [name]).fetchone()[0])
        database.execute("INSERT INTO t VALUES (?, ?) ON CONFLICT DO UPDATE SET n = excluded.n", [name, value])
        database.execute("COMMIT")
        return value

    return run


def postgres_transaction(place: Place, name: str) -> Operation:
    database = postgres_connection(place.store)
    with filelock.FileLock(place.folder / "set-up"):
        database.execute("CREATE TABLE IF NOT EXISTS peer (key text PRIMARY KEY, n text)")
    database.execute("INSERT INTO peer VALUES (%s, '0') ON CONFLICT DO NOTHING", [name])

    def run() -> str:
        with database.transaction():
            [[old]] = database.execute("SELECT n FROM peer WHERE key = %s FOR UPDATE", [name])
            value = place.increment(old)
            database.execute("UPDATE peer SET n = %s WHERE key = %s", [value, name])
        return value

    return run


def huey_task(place: Place, name: str) -> Operation:
    with filelock.FileLock(place.folder / "set-up"):
        queue = huey.SqliteHuey(name, filename=str(place.folder / "huey.sqlite"), fsync=True, timeout=120)
    add = queue.task(name="length")(lambda payload: len(payload))

    def run() -> None:
        add("payload")
        queue.execute(queue.dequeue())

    return run
