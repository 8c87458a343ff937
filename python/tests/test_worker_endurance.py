"""The guide's worker, with tasks that fail, exit or hang, through an outage of the model and restarts."""

import os
import re
import signal
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import pytest
from support import eventually

GUIDE = Path(__file__).parents[2] / "docs/guides/tasks.md"
COST = 400
RESERVATION = 1_000
ATTEMPTS = 5

PROGRAM = """
import os, sys, threading, time, redfence
url, name, log, outage = sys.argv[1:]
rf = redfence.Client(url)

def call_model(claim):
    kind = "unreachable" if os.path.exists(outage) else claim.payload.decode()
    with open(log, "a") as file:
        file.write(f"{{kind}}\\n")
    if kind == "unreachable":
        raise ConnectionError("the model is unreachable")
    if kind == "exits":
        sys.exit("cannot parse")
    if kind == "hangs":
        threading.Event().wait()
    time.sleep(0.05)
    return claim.task, {cost}

{summarize}
options = dict(budget=rf.budget(name), reserve={reservation}, max_hold=3, concurrency=10, grace=30)
rf.tasks(name).work(summarize, **options)
"""


def program(template=PROGRAM):
    [summarize] = re.findall(r"(?ms)^def summarize.*?\n\n", GUIDE.read_text())
    summarize, replaced = re.subn(r"= .*# call the model here", "= call_model(claim)", summarize)
    assert replaced == 1
    return template.format(summarize=summarize, cost=COST, reservation=RESERVATION)


def wait_until(condition, worker):
    while not condition():
        assert worker.poll() is None
        time.sleep(0.1)


@pytest.mark.long
def test_1000_tasks_end_with_one_result_or_their_reason(server, rf, key, tmp_path):
    log, outage = tmp_path / "calls", tmp_path / "outage"
    tasks = rf.tasks(key)
    kinds = {f"{key}/{n}": {7: "exits", 57: "hangs"}.get(n % 100, "healthy") for n in range(1000)}
    rf.budget(key).open(10_000_000)
    for task, kind in kinds.items():
        tasks.add(task, kind, max_attempts=ATTEMPTS)

    command = [sys.executable, "-c", program(), server.url, key, log, outage]
    with subprocess.Popen(command) as worker:
        wait_until(lambda: tasks.open_tasks() < 800, worker)
        outage.touch()
        time.sleep(30)
        outage.unlink()
        wait_until(lambda: tasks.open_tasks() < 400, worker)
        worker.terminate()
        assert worker.wait() == 143
    subprocess.run(command, check=True)

    healthy = [task for task, kind in kinds.items() if kind == "healthy"]
    results = [rf.memory.read(f"summaries/{task}") for task in healthy]
    assert [(item.value, item.version) for item in results] == [(task, 1) for task in healthy]
    reasons = {"exits": "SystemExit: cannot parse", "hangs": "the function did not return within max_hold (3 s)"}
    dead = {task.task: (task.attempts, task.error) for task in tasks.dead()}
    assert dead == {task: (ATTEMPTS, reasons[kind]) for task, kind in kinds.items() if kind != "healthy"}
    calls = Counter(log.read_text().split())
    assert calls["healthy"] == len(healthy) and 0 < calls["unreachable"] <= 80
    account = rf.budget(key).account()
    assert (account.spent, account.reserved) == (COST * len(healthy) + RESERVATION * calls["hangs"], 0)


COMMANDS = """
import signal, subprocess, sys, threading, redfence
url, name, log = sys.argv[1:]
rf = redfence.Client(url)
signal.signal(signal.SIGINT, signal.default_int_handler)

def call_model(claim):
    kind = claim.payload.decode()
    subprocess.run(["sleep", "0.05"], check=True)

    def change(count):
        if kind == "hangs":
            note("hangs")
            threading.Event().wait()
        return (count or 0) + 1

    rf.memory.update(f"{{claim.task}}/count", change, lock=True, lease=claim)
    if kind == "fails":
        raise ValueError("cannot parse")
    note("healthy")
    return claim.task, {cost}

def note(kind):
    with open(log, "a") as file:
        file.write(f"{{kind}}\\n")

{summarize}
rf.tasks(name).work(summarize, budget=rf.budget(name), reserve={reservation}, max_hold=15, concurrency=4)
"""


@pytest.mark.long
def test_300_tasks_with_commands_and_locked_updates_outlast_two_interruptions(server, rf, key, tmp_path):
    log, tasks = tmp_path / "calls", rf.tasks(key)
    kinds = {f"{key}/{n}": "hangs" if n in (201, 231) else "fails" if n % 30 == 7 else "healthy" for n in range(300)}
    rf.budget(key).open(10_000_000)
    for task, kind in kinds.items():
        tasks.add(task, kind, max_attempts=1 if kind == "healthy" else 2)

    command = [sys.executable, "-c", program(COMMANDS), server.url, key, log]
    for left in (250, 180):
        with subprocess.Popen(command, start_new_session=True) as worker:
            wait_until(lambda left=left: tasks.open_tasks() < left, worker)
            os.killpg(worker.pid, signal.SIGINT)
            assert worker.wait() == -signal.SIGINT
    subprocess.run(command, check=True)

    healthy = [task for task, kind in kinds.items() if kind == "healthy"]
    results = [rf.memory.read(f"summaries/{task}") for task in healthy]
    assert [(item.value, item.version) for item in results] == [(task, 1) for task in healthy]
    reasons = {"fails": "ValueError: cannot parse", "hangs": "the function did not return within max_hold (15 s)"}
    dead = {task.task: (task.attempts, task.error) for task in tasks.dead()}
    assert dead == {task: (2, reasons[kind]) for task, kind in kinds.items() if kind != "healthy"}
    eventually(lambda: not any(rf.locked(f"{task}/count") for task in kinds))
    # A second attempt hangs only if the first one's lock has expired.
    calls = Counter(log.read_text().split())
    assert calls["hangs"] == 4
    account = rf.budget(key).account()
    paid_calls, remainder = divmod(account.spent - RESERVATION * 4, COST)
    assert (remainder, account.reserved) == (0, 0) and len(healthy) <= paid_calls <= calls["healthy"]
