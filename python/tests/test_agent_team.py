"""MCP clients and Python workers share one queue without Redis, through a kill, a pause and a full disk."""

from __future__ import annotations

import json
import os
import resource
import shlex
import signal
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import anyio
import pytest
from anyio.streams.buffered import BufferedByteReceiveStream
from mcp import StdioServerParameters
from mcp.client import Client
from mcp.client.stdio import stdio_client
from support import LIMIT

import redfence
from redfence.server import binary

pytestmark = [pytest.mark.anyio, pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit")]

CLAIM = 4
WORK = 3 * CLAIM
TASKS = [f"task-{number}" for number in range(8)]

# A result is appended to a list, so that a second one shows.
WORKER = f"""
import sys, time, redfence

name, directory = sys.argv[1:]
with redfence.shared(directory=directory) as rf:
    print("ready", "-", flush=True)
    while True:
        try:
            with rf.tasks("jobs").claim(name, {CLAIM}, wait=None) as claim:
                print("started", claim.task, flush=True)
                time.sleep({WORK})
                rf.memory.update(claim.task, lambda names: [*(names or []), name], lease=claim)
            print("completed", claim.task, flush=True)
        except redfence.StaleClaim:
            print("refused", claim.task, flush=True)
"""


class Team:
    def __init__(self, folder: Path, program: Path) -> None:
        self.folder, self.program, self.data = folder, program, folder / "data"
        self.events: list[tuple[str, str, str]] = []
        self.pids: dict[str, int] = {}
        self.clients: dict[str, Client] = {}
        self.killed: str | None = None

    def did(self, event: str) -> list[tuple[str, str]]:
        """The workers and tasks of an event, in order."""
        return [(name, task) for name, what, task in self.events if what == event]

    async def until(self, condition: Callable[[], object]) -> None:
        with anyio.move_on_after(LIMIT):
            while not condition():
                await anyio.sleep(0.05)
        assert condition(), self.events

    async def python_worker(self, name: str) -> None:
        async with await anyio.open_process([sys.executable, "-c", WORKER, name, self.data], stderr=None) as process:
            assert process.stdout is not None
            self.pids[name], lines = process.pid, BufferedByteReceiveStream(process.stdout)
            try:
                while True:
                    event, task = (await lines.receive_until(b"\n", 100)).decode().split()
                    self.events.append((name, event, task))
            except anyio.IncompleteRead:
                assert name == self.killed, f"{name} has exited with status {await process.wait()}"

    async def mcp_worker(self, name: str) -> None:
        pid = self.folder / f"{name}.pid"
        command = [str(self.program), "mcp", "--shared", str(self.data), "--tools", "tasks"]
        arguments = ["-c", 'echo $$ > "$0"; exec "$@"', str(pid), *command]
        parameters = StdioServerParameters(command="sh", args=arguments, env=dict(os.environ))
        with (self.folder / f"{name}.log").open("w") as messages:
            async with Client(stdio_client(parameters, errlog=messages)) as client:
                self.pids[name], self.clients[name] = int(pid.read_text()), client
                self.events.append((name, "ready", "-"))
                while name != self.killed:
                    await self.mcp_turn(name)

    async def mcp_turn(self, name: str) -> None:
        claim = await self.call(name, "task_claim", queue="jobs", claim_s=CLAIM, renew=True)
        if (task := claim["task"]) is None:
            await anyio.sleep(0.25)
            return
        self.events.append((name, "started", task))
        await anyio.sleep(WORK)
        if name == self.killed:
            return
        read = await self.call(name, "memory_read", key=task)
        result = {"value": json.dumps([*json.loads(read["value"] or "[]"), name]), "expected_version": read["version"]}
        written = await self.call(name, "memory_update", key=task, claim_id=claim["claim_id"], **result)
        ended = await self.call(name, "task_complete", queue="jobs", task=task, number=claim["number"])
        outcomes = {(None, None): "completed", ("stale", "stale"): "refused"}
        self.events.append((name, outcomes[written.get("code"), ended.get("code")], task))

    async def call(self, name: str, tool: str, **arguments: Any) -> dict[str, Any]:
        """Repeats a call that asks for it, as a model would."""
        while True:
            answer = (await self.clients[name].call_tool(tool, arguments)).structured_content
            if answer.get("code") != "unavailable":
                return answer
            await anyio.sleep(0.25)


@contextmanager
def full_disk(pids: list[int]) -> Iterator[None]:
    """With SIGXFSZ ignored, a file size limit makes writes fail without a mount."""
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    try:
        for pid in pids:
            resource.prlimit(pid, resource.RLIMIT_FSIZE, (1, limits[1]))
        yield
    finally:
        for pid in pids:
            with suppress(ProcessLookupError):
                resource.prlimit(pid, resource.RLIMIT_FSIZE, limits)


@pytest.fixture
def team(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Team:
    program = tmp_path / "redfence"
    program.write_text(f'#!/bin/sh\ntrap "" XFSZ\nexec {shlex.quote(str(binary()))} "$@"\n')
    program.chmod(0o755)
    monkeypatch.setenv("REDFENCE_BIN", str(program))
    return Team(tmp_path, program)


@pytest.mark.parametrize(
    ("killed", "paused"), [("python-0", "python-1"), pytest.param("mcp-0", "mcp-1", marks=pytest.mark.long)]
)
async def test_every_task_has_one_result_and_healthy_work_runs_once(team: Team, killed: str, paused: str) -> None:
    with redfence.shared(directory=team.data) as rf:
        async with anyio.create_task_group() as workers:
            for number in range(3):
                workers.start_soon(team.python_worker, f"python-{number}")
                workers.start_soon(team.mcp_worker, f"mcp-{number}")
            await team.until(lambda: len(team.did("ready")) == 6)
            for task in TASKS[:4]:
                assert rf.tasks("jobs").add(task)
            for task in TASKS[4:]:
                assert (await team.call("mcp-2", "task_add", queue="jobs", task=task))["added"]
            await team.until(lambda: len(dict(team.did("started"))) == 6)
            first = dict(team.did("started"))

            writers = [int((team.data / "server.pid").read_text()), *(team.pids[name] for name in team.clients)]
            with full_disk(writers):
                over = anyio.current_time() + CLAIM / 4
                probe = {"key": "probe", "value": "1", "expected_version": 0}
                assert (await team.clients["mcp-2"].call_tool("memory_update", probe)).is_error
                with pytest.raises(redfence.RedfenceError):
                    rf.transport.call("PUT", "/v1/entries/probe", json={"value": "1"})
                await anyio.sleep_until(over)

            team.killed = killed
            os.kill(team.pids[killed], signal.SIGKILL)
            os.kill(team.pids[paused], signal.SIGSTOP)
            try:
                # It wakes while its successor works, so only the claim can stop its write.
                await team.until(lambda: [task for _, task in team.did("started")].count(first[paused]) == 2)
            finally:
                os.kill(team.pids[paused], signal.SIGCONT)
            await team.until(lambda: len(team.did("completed")) == len(TASKS) and team.did("refused"))

            assert "lock_id" in await team.call("mcp-2", "lock_acquire", resource="main.py", purpose="edit", wait_s=30)
            with pytest.raises(redfence.Busy):
                rf.acquire("main.py", wait=0)
            workers.cancel_scope.cancel()

        results = {task: [name] for name, task in team.did("completed")}
        assert {task: rf.memory.get(task) for task in TASKS} == results, team.events
        runs = Counter(task for _, task in team.did("started"))
        assert runs == Counter([*TASKS, first[killed], first[paused]]), team.events
        assert team.did("refused") == [(paused, first[paused])]
        assert rf.tasks("jobs").open_tasks() == 0
