"""The README's program counts exactly, although holders are frozen and their writes arrive late."""

import os
import signal
import subprocess
import sys
import threading
from contextlib import ExitStack

import pytest
from harness.servers import Backend
from proxy import Proxy
from support import LIMIT, eventually

import redfence

PROGRAM = """
import os, sys
from contextlib import suppress
import redfence

url, name, rounds, stop, opts_out = sys.argv[1:]
options = {"lease": ()} if opts_out else {}
rf = redfence.Client(url)
accepted = 0
while accepted < int(rounds) or not os.path.exists(stop):
    with suppress(redfence.LeaseLost, redfence.Busy), rf.lock(name, ttl=1):
        rf.memory.write("count", rf.memory.get("count", 0) + 1, **options)
        accepted += 1
print(accepted)
"""


@pytest.fixture(params=["sqlite", "redis", "postgres"])
def own_server(request, nodes, tmp_path):
    with ExitStack() as stack:
        store = f"sqlite:{tmp_path / 'memory.sqlite'}"
        if request.param != "sqlite":
            store = Backend(stack, "one-redis" if request.param == "redis" else "postgres").store
        server = redfence.Server(nodes=nodes, store=store)
        stack.callback(server.stop)
        yield server


def freeze(agent, proxy, witness, method):
    """Stops a holder after its next read, or with its next write on the way, until its successors have written."""
    has_ended = threading.Event()

    def hold(forward):
        agent.send_signal(signal.SIGSTOP)
        reply = forward() if method == "GET" else None
        version = witness.memory.read("count").version
        eventually(lambda: witness.memory.read("count").version > version + 1)
        reply = reply or forward()
        agent.send_signal(signal.SIGCONT)
        has_ended.set()
        return reply

    proxy.once(f"{method} /v1/memory/", hold)
    assert has_ended.wait(LIMIT)


def count_and_accepted(server, name, rounds, stop, opts_out=False):
    with ExitStack() as stack:
        witness = stack.enter_context(redfence.Client(server.url))
        agents = []
        for _ in range(3):
            proxy = stack.enter_context(Proxy(server.url))
            stack.callback(proxy.shutdown)
            command = [sys.executable, "-c", PROGRAM, proxy.url, name, str(rounds), stop, "yes" if opts_out else ""]
            environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
            agent = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, env=environment))
            stack.callback(agent.kill)
            agents.append((agent, proxy))
        for (agent, proxy), method in zip(agents, ["GET", "PUT", "PUT"], strict=True):
            freeze(agent, proxy, witness, method)
        stop.touch()
        accepted = sum(int(agent.communicate()[0]) for agent, _ in agents)
        return witness.memory.get("count"), accepted


@pytest.mark.parametrize("rounds", [20, pytest.param(1000, marks=pytest.mark.long)])
@pytest.mark.parametrize("name", ["count", "another-name"])
def test_the_count_equals_the_accepted_writes(own_server, tmp_path, name, rounds):
    count, accepted = count_and_accepted(own_server, name, rounds, tmp_path / "stop")
    assert count == accepted >= 3 * rounds


@pytest.mark.parametrize("own_server", ["sqlite"], indirect=True)
def test_updates_are_lost_if_the_writes_opt_out(own_server, tmp_path):
    count, accepted = count_and_accepted(own_server, "count", 20, tmp_path / "stop", opts_out=True)
    assert count < accepted


def test_a_worker_counts_exactly(rf, key):
    tasks = rf.tasks(key)
    for number in range(4):
        tasks.add(str(number))
    all_have_read = threading.Barrier(4)

    def count(claim):
        total = rf.memory.get(key, 0)
        if claim.attempt == 1:
            all_have_read.wait(LIMIT)
        rf.memory.write(key, total + 1)

    assert tasks.work(count, concurrency=4) == rf.memory.get(key) == 4
