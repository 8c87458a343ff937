"""Compares the client with redlock-py and with a WATCH loop, on the same Redis servers.

    pip install redis redlock-py
    python python/benches/peers.py

Needs redis-server and a release build of redfence. The candidates take turns, so load affects them alike.
"""

from __future__ import annotations

import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import redis
from redlock import Redlock

import redfence

ROUNDS = 21
CALLS = 100


def main() -> None:
    print("Median of the rounds' means, in microseconds; client CPU time in parentheses.\n")
    print("| operation | redfence | peer | ratio |\n|---|---|---|---|")
    with ExitStack() as servers:
        for count in (3, 5):
            locks([servers.enter_context(redis_server()) for _ in range(count)])
        updates(servers.enter_context(redis_server()))


def locks(urls: list[str]) -> None:
    peer = Redlock(urls)
    with redfence.local(nodes=urls, store="in-process") as rf:

        def ours() -> None:
            with rf.lock("ours"):
                pass

        label = f"acquire and release, {len(urls)} nodes; redlock-py"
        compare(label, ours, lambda: peer.unlock(peer.lock("theirs", 10_000)))


def updates(url: str) -> None:
    def increment(pipeline: Any) -> None:
        count = int(pipeline.get("theirs") or 0)
        pipeline.multi()
        pipeline.set("theirs", count + 1)

    with redfence.local(nodes=url, store=f"{url}?trust_settings=yes") as rf, redis.Redis.from_url(url) as peer:
        compare(
            "update; WATCH loop",
            lambda: rf.memory.update("ours", lambda count: (count or 0) + 1),
            lambda: peer.transaction(increment, "theirs"),
        )
        assert rf.memory.get("ours") == int(peer.get("theirs")) == (ROUNDS + 1) * CALLS


def compare(label: str, ours: Callable[[], object], theirs: Callable[[], object]) -> None:
    _warm_up, *rounds = [(*measure(ours), *measure(theirs)) for _ in range(ROUNDS + 1)]
    wall, cpu, peer_wall, peer_cpu = map(statistics.median, zip(*rounds, strict=True))
    print(f"| {label} | {wall:.0f} ({cpu:.0f}) | {peer_wall:.0f} ({peer_cpu:.0f}) | {wall / peer_wall:.2f} |")


def measure(call: Callable[[], object]) -> tuple[float, float]:
    wall, cpu = time.perf_counter(), time.process_time()
    for _ in range(CALLS):
        call()
    return (time.perf_counter() - wall) * 1e6 / CALLS, (time.process_time() - cpu) * 1e6 / CALLS


@contextmanager
def redis_server() -> Iterator[str]:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with tempfile.TemporaryDirectory() as folder, subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE) as node:
        try:
            if not any(b"Ready to accept" in line for line in node.stdout or ()):
                raise SystemExit("redis-server did not start")
            yield f"redis://127.0.0.1:{port}"
        finally:
            node.kill()


if __name__ == "__main__":
    main()
