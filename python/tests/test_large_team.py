"""Thirty agents finish 1,000 tasks on one shared server, through kills, pauses and an outage of the model.

Faults are scheduled by the number of calls that the mock model has accepted, so a slow machine gets them too.
The seed fixes this schedule, but not which agent makes which call. An MCP agent is killed or paused through its
`redfence mcp` process, which renews its claim.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from pathlib import Path
from random import Random
from urllib.request import ProxyHandler, Request, build_opener

import pytest
from node_tools import node_project
from proxy import response
from support import LIMIT

import redfence
from redfence.server import binary

pytestmark = pytest.mark.long

SEED = 1
KINDS = ("python", "python_sdk", "typescript_sdk")
AGENTS = 30
TASKS = 1000
CLAIM = 10
OUTAGE = 30
# The backoff allows about six attempts during the outage, and a kill or a pause can add one.
MAX_ATTEMPTS = 12


def test_every_task_has_one_result_and_the_page_shows_the_work(tmp_path):
    names = [f"task-{number:04}" for number in range(TASKS)]
    with redfence.shared(directory=tmp_path / "data") as rf:
        for name in names:
            assert rf.tasks("jobs").add(name)
        with Team(node_project(tmp_path)) as team:
            team.run()
        results = [rf.memory.read(key) for key in rf.memory.keys("results/")]

    print(f"results: {len(results)}")
    assert sorted(result.key.split("/")[1] for result in results) == names
    assert {result.version for result in results} == {1}
    check_reports(team, {result.key: result.value for result in results})
    check_claims(team)
    check_faults(team)
    check_page(team)
    assert {code for _, code, _ in team.tool_errors} <= {"unavailable", "unknown"}, team.tool_errors


def check_reports(team, results):
    """Each agent was told the truth, unless it died before the answer."""
    for turn in team.claims():
        result = results.pop(f"results/{turn.task}/{turn.number}", None)
        answer = f"{turn.task} by {turn.agent}"
        assert result in {"completed": [answer], None: [answer, None]}.get(turn.outcome, [None]), turn
    assert not results


def check_claims(team):
    healthy = [turn for turn in team.claims() if not turn.disturbed]
    assert [turn for turn in healthy if turn.lost or turn.outcome not in ("completed", "gave back")] == []
    assert len({(turn.task, turn.number) for turn in team.claims()}) == len(team.claims())
    assert max(team.attempts().values()) <= MAX_ATTEMPTS
    # A claim that reached no agent must have been on its way to one that was killed or paused.
    unreported = sum(team.attempts().values()) - len(team.claims())
    assert unreported <= sum(turn.disturbed for turn in team.turns if not turn.task)


def check_faults(team):
    for event in "killed", "paused", "refused", "gave back", "completed":
        assert set(team.counts[event]) == set(KINDS), event
    assert team.counts["cancelled"], "the TypeScript SDK no longer cancels answered calls"
    assert len(set(team.killed_servers)) == 2


def check_page(team):
    counts = [view.open for view in team.views]
    assert counts == sorted(counts, reverse=True) and (counts[0], counts[-1]) == (TASKS, 0)
    holders = {(turn.task, turn.number): turn.agent for turn in team.claims()}
    for view in team.views:
        assert view.open <= TASKS - view.completed_before, view
        assert all(holders.get(claim, agent) == agent for claim, agent in view.claims.items()), view
    for kills in range(3):
        views = [view for view in team.views if view.server_kills == kills]
        assert len({view.open for view in views}) > 1, views
        assert {kind_of(agent) for view in views for agent in view.claims.values()} == set(KINDS)


@dataclass
class Turn:
    """One request for a task, and its work. A fault excuses only the turns that it overlaps."""

    agent: str
    disturbed: bool = False
    task: str | None = None
    number: int = 0
    lost: str | None = None
    outcome: str | None = None


@dataclass
class Agent:
    name: str
    pid: int
    turn: Turn | None = None
    killed: bool = False
    fault: threading.Lock = field(default_factory=threading.Lock)


@dataclass
class Fault:
    """Hits the agent of this kind that makes the first call to the model from number `call` on."""

    call: int
    kind: str
    action: str
    after_answer: float = 0
    seconds: float = 0


@dataclass
class View:
    server_kills: int
    completed_before: int
    open: int
    claims: dict[tuple[str, int], str]


def draw_faults(random):
    # An expired claim goes to the end of the queue, so a paused agent races with a successor only near the end.
    calls = random.sample(range(TASKS * 3 // 4), 24) + random.sample(range(TASKS - 2 * AGENTS, TASKS), 18)
    faults = [Fault(TASKS * 3 // 4, kind, "pause until replaced") for kind in KINDS]
    for index, call in enumerate(calls):
        # Either during the work, or around the completing call.
        moment = random.choice([-0.3, random.uniform(0, 0.03)])
        action = "pause" if index // 3 % 3 else "kill"
        faults.append(Fault(call, KINDS[index % 3], action, moment, CLAIM * random.uniform(0.5, 1.5)))
    return faults


def kind_of(agent):
    return agent.split("-")[0]


class Team(ExitStack):
    def __init__(self, folder):
        super().__init__()
        self.folder, self.data = folder, folder / "data"
        self.agents, self.hosts, self.serials = {}, {}, count()
        self.turns, self.views, self.killed_servers = [], [], []
        self.counts, self.tool_errors, self.page_errors = defaultdict(Counter), Counter(), Counter()
        self.faults, self.calls, self.away_until = draw_faults(Random(SEED)), 0, 0
        self.mutex, self.started, self.over = threading.Lock(), threading.Event(), threading.Event()
        self.pool, self.readers, self.injections = self.enter_context(ThreadPoolExecutor(200)), [], []

    def run(self):
        self.model = self.enter_context(mock_model(self.answer))
        page = self.start(binary(), "overview", "--shared", self.data, "--open", "--no-browser")
        try:
            self.readers.append(self.pool.submit(self.watch, page.stdout.readline().strip()))
            for index in range(AGENTS):
                self.hire(KINDS[index % 3])
            self.until(lambda: len(self.agents) == AGENTS and self.views)
            self.started.set()
            self.until(lambda: self.views[-1].open == 0 and all(job.done() for job in self.injections))
            self.until(lambda: all(turn.outcome or self.agents[turn.agent].killed for turn in self.claims()))
        finally:
            self.over.set()
            self.started.set()
            wait(self.injections)
            self.print_counts()

    def until(self, condition):
        """Fails if a background job does, or if no task is completed for much longer than the longest backoff."""
        completed, since = None, 0
        while True:
            for job in self.readers + self.injections:
                if job.done():
                    job.result()
            if self.over.is_set() or condition():
                return
            if completed != self.completed():
                completed, since = self.completed(), time.monotonic()
            assert time.monotonic() < since + 3 * LIMIT, [agent.turn for agent in self.agents.values()]
            time.sleep(0.1)

    def start(self, *command):
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.enter_context(process)
        self.callback(process.kill)
        return process

    def hire(self, kind):
        """Starts an agent. The agents of one SDK share a host process."""
        mcp = [binary(), "mcp", "--shared", str(self.data), "--tools=tasks", f"--ttl={CLAIM}s"]
        settings = json.dumps({"kind": kind, "data": str(self.data), "mcp": mcp, "model": self.model, "claim": CLAIM})
        python = [sys.executable, Path(__file__).with_name("team_agents.py")]
        program = ["node", self.folder / "team_agents.mjs"] if kind == "typescript_sdk" else python
        with self.mutex:
            if kind == "python" or kind not in self.hosts:
                self.hosts[kind] = self.start(*program, settings)
                self.readers.append(self.pool.submit(self.listen, self.hosts[kind]))
            print(f"{kind}-{next(self.serials)}", file=self.hosts[kind].stdin, flush=True)

    def listen(self, host):
        for line in host.stdout:
            self.record(**json.loads(line))

    def record(self, agent, event, pid=None, task=None, number=None, why=None):
        with self.mutex:
            self.counts[event][kind_of(agent)] += 1
            state = self.agents.setdefault(agent, Agent(agent, pid))
            match event:
                case "asking":
                    state.turn = Turn(agent, disturbed=state.killed or state.fault.locked())
                    self.turns.append(state.turn)
                case "claimed":
                    state.turn.number, state.turn.task = number, task
                case "completed" | "gave back" | "refused":
                    state.turn.outcome = event
                case "lost":
                    state.turn.lost = why
                case "killed" | "paused":
                    state.turn.disturbed, state.killed = True, event == "killed"
                case "repeated":
                    self.tool_errors[why["tool"], why["code"], why["hint"]] += 1
                case "crashed":
                    assert state.killed, f"{agent}: {why}"

    def answer(self, name, task, number):
        """The model's answer, or None during its outage. It also starts the faults that are due."""
        self.started.wait()
        with self.mutex:
            if self.over.is_set() or time.monotonic() < self.away_until:
                return None
            self.calls += 1
            if self.calls in (TASKS // 4, TASKS // 2):
                self.killed_servers.append(int((self.data / "server.pid").read_text()))
                os.kill(self.killed_servers[-1], signal.SIGKILL)
            # With few tasks left, only the backoff limits their attempts.
            if self.calls == TASKS - 3 * AGENTS:
                self.away_until = time.monotonic() + OUTAGE
            fault = next((due for due in self.faults if due.call <= self.calls and due.kind == kind_of(name)), None)
            if fault:
                self.faults.remove(fault)
        random = Random(f"{SEED} {task}")
        work = 1.5 * CLAIM if random.random() < 0.04 else random.uniform(0.5, 2)
        if fault and fault.action == "pause until replaced":
            self.injections.append(pause := self.pool.submit(self.pause_until_replaced, name, task, int(number)))
            wait([pause])
        else:
            if fault:
                self.injections.append(self.pool.submit(self.inject, name, fault, work + fault.after_answer))
            self.over.wait(work)
        return f"{task} by {name}"

    def inject(self, name, fault, delay):
        self.over.wait(delay)
        agent = self.agents[name]
        with agent.fault:
            if agent.killed:
                return
            if fault.action == "pause":
                with self.paused(agent):
                    self.over.wait(fault.seconds)
            else:
                self.record(name, "killed")
                os.kill(agent.pid, signal.SIGKILL)
                if not self.over.wait(fault.seconds):
                    self.hire(fault.kind)

    def pause_until_replaced(self, name, task, number):
        agent = self.agents[name]
        with agent.fault:
            if agent.killed:
                self.faults.append(Fault(0, kind_of(name), "pause until replaced"))
                return
            with self.paused(agent):
                self.until(lambda: self.attempts().get(task, 0) > number)

    @contextmanager
    def paused(self, agent):
        self.record(agent.name, "paused")
        os.kill(agent.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(agent.pid, signal.SIGCONT)

    def watch(self, url):
        """Asks for the page's data as the page does."""
        origin, token = url.split("/overview#token=")
        request = Request(f"{origin}/v1/overview", headers={"authorization": f"Bearer {token}"})
        http = build_opener(ProxyHandler({}))
        while not self.over.wait(0.5):
            before = len(self.killed_servers), self.completed()
            with http.open(request, timeout=LIMIT) as response:
                page = json.load(response)
            self.page_errors.update(page["errors"])
            if not page["errors"]:
                [queue] = page["queues"]
                claims = {(claim["task"], claim["attempts"]): claim["agent"] for claim in queue["claims"]}
                self.views.append(View(*before, queue["open"], claims))

    def claims(self):
        return [turn for turn in self.turns if turn.task]

    def completed(self):
        with self.mutex:
            return self.counts["completed"].total()

    def attempts(self):
        return dict(sorted((turn.task, turn.number) for turn in self.claims()))

    def print_counts(self):
        for event in "ready", "killed", "paused", "claimed", "completed", "gave back", "lost", "refused", "cancelled":
            print(f"{event}: {self.counts[event].total()} {dict(self.counts[event])}")
        losses = [turn for turn in self.claims() if turn.lost or turn.outcome == "refused"]
        print(f"completed after a loss: {sum(turn.outcome == 'completed' for turn in losses)}")
        print(f"lost by healthy agents: {sum(not turn.disturbed for turn in losses)}")
        print(f"claims that reached no agent: {sum(self.attempts().values()) - len(self.claims())}")
        print(f"tasks by attempts: {dict(sorted(Counter(self.attempts().values()).items()))}")
        print(f"page views by server kills: {dict(Counter(view.server_kills for view in self.views))}")
        print(f"tool errors: {dict(self.tool_errors)}")
        print(f"page errors: {dict(self.page_errors)}")


@contextmanager
def mock_model(answer):
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            text = answer(*self.path.split("/")[1:])
            with suppress(ConnectionError):
                self.wfile.write(response(200, text.encode()) if text else response(503, b""))

    class Server(ThreadingHTTPServer):
        request_queue_size = 2 * AGENTS

    with Server(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
