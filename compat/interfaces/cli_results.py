"""Exit codes and `--json` fields, observed by running each command on embedded nodes.

Not covered: other situations, and the types of fields that were null.
"""

import json
import os
import re
import shlex
import signal
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Any

from .json_shapes import of_sample
from .mcp_client import McpClient
from .program import Program, next_document

EXPERIMENTS = {
    "sweep": "simulate --sweep --duration 1ms --seed 1",
    "tour": "tour --workers 1 --ops 2 --seed 1",
    "simulate": "simulate --workers 2 --ops 2 --seed 1",
    "agents": "agents --agents 2 --documents 4 --think 0s --no-kill --no-freeze",
}

# A short experiment can end before these faults strike, and then has no such field.
TIMED_FAULT = re.compile(r"\.faults_injected\.(node-restart|partition-majority|partition-workers)\b")

# These run in order on one store.
MEMORY = {
    "list, no store": "list",
    "put": "put a text --embedding [0.6,0.8] --ttl 1h",
    "put, binary": "put b --file binary",
    "put, other version": "put a text --if-version 7",
    "get": "get a",
    "get, binary": "get b",
    "get, missing": "get c",
    "list": "list",
    "search": "search text --vector [1,0]",
    "export": "export dump.jsonl",
    "import": "import dump.jsonl",
    "import, invalid": "import invalid.jsonl",
    "abandon-import": "abandon-import",
    "embed": "embed",
    "embed, again": "embed --again",
    "task-status, missing": "task-status jobs missing",
    "cancel-task, missing": "cancel-task jobs missing",
    "upgrade": "upgrade",
    "repair-queues": "repair-queues",
    "forget": "forget a",
    "forget-removed, no prefix": "forget-removed --removed-for 1h",
    "forget-removed, no keys": "forget-removed --prefix sessions/ --removed-for 1h",
    "change-backend": "change-backend redlock etcd",
    "reset-tokens": "reset-tokens",
}


@dataclass
class Results:
    """Exit codes and JSON documents, by the name of the situation."""

    program: Program
    exits: dict[str, int] = field(default_factory=dict)
    documents: dict[str, Any] = field(default_factory=dict)
    options: tuple[str, ...] = ()

    def arguments(self, nodes: str, command: str) -> list[str]:
        words, options = shlex.split(command), ["--nodes", nodes, *self.options]
        return [*options, *words] if words[0] in ("run", "edit") else [*words, *options, "--json"]

    def run(self, name: str, nodes: str, command: str) -> Any:
        self.exits[name], output = self.program.run(*self.arguments(nodes, command))
        self.documents[name] = json.loads(output or "{}")
        return self.documents[name]

    def facts(self) -> Iterator[str]:
        yield from (f"{name}: exit code {code}" for name, code in self.exits.items())
        for name, document in self.documents.items():
            yield from (fact for fact in of_sample(f"{name}:", document) if not TIMED_FAULT.search(fact))


def observe(program: Program, *options: str) -> Results:
    results = Results(program, options=options)
    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        started = [next_document(stack.enter_context(program.start("node", "--port=0", "--json"))) for _ in range(3)]
        results.documents["node"] = started[0]
        nodes = ",".join(node["url"] for node in started)
        for scenario in (_locks, _commands, _semaphores, _edits, _failures, _agents, _memory, _removed_keys, _tasks):
            scenario(results, nodes)
        for run in [pool.submit(results.run, name, "embedded:3", line) for name, line in EXPERIMENTS.items()]:
            run.result()
    return results


def _locks(results: Results, nodes: str) -> None:
    results.run("init", nodes, "init")
    results.run("join", nodes, "join")
    results.run("ready", nodes, "ready --all")
    results.run("config", nodes, "config")
    results.run("doctor", nodes, "doctor --ttl 1h --watch 0s")
    # The doctor's verdict depends on the latencies that it measures.
    del results.exits["doctor"]
    owner = results.run("acquire", nodes, "acquire a --ttl 1h").get("owner")
    results.run("acquire, held", nodes, "acquire a --ttl 1h --nowait")
    results.run("run, held", nodes, "run a --ttl 1h --nowait -- true")
    results.run("status, held", nodes, "status a")
    results.run("list", nodes, "list")
    with results.program.start(*results.arguments(nodes, "watch a")) as watch:
        results.documents["watch"] = next_document(watch)
    results.run("extend", nodes, f"extend a --owner {owner} --ttl 1h")
    results.run("release", nodes, f"release a --owner {owner}")
    results.run("extend, not held", nodes, f"extend a --owner {owner} --ttl 1h")
    results.run("release, not held", nodes, f"release a --owner {owner}")
    results.run("acquire", nodes, "acquire b --ttl 1h")
    results.run("break", nodes, "break b --reason stuck --yes")
    results.run("status, broken", nodes, "status b")
    with results.program.start(*results.arguments(nodes, "serve --listen 127.0.0.1:0")) as server:
        results.documents["serve"] = next_document(server)


def _commands(results: Results, nodes: str) -> None:
    results.run("run", nodes, "run c -- sh -c 'cat $REDFENCE_STATE_FILE; exit 7'")
    results.run("run, not executable", nodes, "run d -- /dev/null")
    results.run("run, not found", nodes, "run e -- ./missing")
    _, environment = results.program.run(*results.arguments(nodes, "run f -- env"))
    results.documents["run, environment"] = _variables(environment)
    for stop in (signal.SIGINT, signal.SIGTERM):
        with results.program.start(*results.arguments(nodes, f"run {stop.name} -- cat")) as run:
            print("{}", file=run.stdin, flush=True)
            next_document(run)
            run.send_signal(stop)
            # The documented code is the shell's `$?`, which is 128 + n after death by signal n.
            status = run.wait()
            results.exits[f"run, {stop.name}"] = 128 - status if status < 0 else status


def _semaphores(results: Results, nodes: str) -> None:
    results.run("run, permit", nodes, "run s --permits 2 -- sh -c 'cat $REDFENCE_STATE_FILE'")
    _, environment = results.program.run(*results.arguments(nodes, "run t --permits 2 -- env"))
    results.documents["run, permit environment"] = _variables(environment)
    with results.program.start(*results.arguments(nodes, "run u --permits 1 --ttl 1h -- cat")) as holder:
        print("{}", file=holder.stdin, flush=True)
        next_document(holder)
        results.run("status, semaphore", nodes, "status u --permits 1")
        results.run("status, other permits", nodes, "status u --permits 2")
        results.run("run, no permit", nodes, "run u --permits 1 --nowait -- true")
        holder.communicate()


def _edits(results: Results, nodes: str) -> None:
    results.run("edit", nodes, "edit list.json -- echo []")
    results.run("edit, command failed", nodes, "edit list.json -- sh -c 'exit 7'")
    results.run("edit, no output", nodes, "edit list.json -- true")
    results.run("edit, invalid JSON", nodes, "edit list.json -- echo [")
    results.run("edit, too much output", nodes, "edit list.json --max-output 2 -- echo [1]")
    results.run("edit, not found", nodes, "edit list.json -- ./missing")
    results.run("edit, no directory", nodes, "edit missing/list.json -- echo []")


def _variables(environment: str) -> dict[str, None]:
    return dict.fromkeys(line.partition("=")[0] for line in environment.splitlines() if line.startswith("REDFENCE_"))


def _failures(results: Results, nodes: str) -> None:
    results.run("unknown flag", nodes, "status a --no-such-flag")
    results.run("two nodes", nodes.partition(",")[2], "status a")
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        down = f"redis://127.0.0.1:{refusing.getsockname()[1]}"
        results.run("status, node down", down, "status a --allow-weak-quorum")
        results.run("ready, node down", down, "ready --allow-weak-quorum")
        results.run("memory, store down", nodes, f"memory list --store {down}")
        results.run("list, node down", down, "list --allow-weak-quorum")
        results.run("doctor, node down", down, "doctor --watch 0s --allow-weak-quorum")
        results.run("acquire, node down", down, "acquire a --nowait --allow-weak-quorum")
    reader, writer = os.pipe()
    os.close(reader)
    with results.program.start(*results.arguments(nodes, "acquire g"), stdout=writer) as acquire:
        os.close(writer)
        results.exits["acquire, stdout closed"] = acquire.wait()


def _agents(results: Results, nodes: str) -> None:
    store = "--memory sqlite:agents.sqlite"
    results.run("agents fill", nodes, f"agents fill --documents 2 {store}")
    results.run("overview", nodes, "overview --store sqlite:agents.sqlite")
    results.run("agents check, unfinished", nodes, f"agents check {store}")
    results.run("agents work", nodes, f"agents work --name a --think 0s --ttl 1m {store}")
    results.run("agents check", nodes, f"agents check {store}")


def _memory(results: Results, nodes: str) -> None:
    (results.program.folder / "binary").write_bytes(b"\xff")
    (results.program.folder / "invalid.jsonl").write_text("{}")
    for name, command in MEMORY.items():
        results.run(f"memory {name}", nodes, f"memory {command} --store sqlite:memory.sqlite")
    results.run("doctor, store", nodes, "doctor --store sqlite:memory.sqlite --ttl 1h --watch 0s")
    del results.exits["doctor, store"]


def _removed_keys(results: Results, nodes: str) -> None:
    store = "--store=sqlite:removed.sqlite"
    # No command removes a value, but an expired one counts too.
    results.program.run(*results.arguments(nodes, f"memory put sessions/a text --ttl 1ms {store}"))
    while results.program.run(*results.arguments(nodes, f"memory get sessions/a {store}"))[0] == 0:
        pass
    results.run("memory forget-removed", nodes, f"memory forget-removed --prefix sessions/ --removed-for 1h {store}")


def _tasks(results: Results, nodes: str) -> None:
    store = "--store=sqlite:tasks.sqlite"
    # No command adds a task.
    with results.program.start("mcp", "--embedded=3", store, "--tools=tasks") as server:
        client = McpClient(server)
        for task, max_attempts in (("dead", 1), ("failed", 2), ("claimed", 2)):
            client.call("task_add", queue="jobs", task=task, payload="", max_attempts=max_attempts)
            claim_id = client.call("task_claim", queue="jobs", claim_s=3600)["claim_id"]
            if task != "claimed":
                client.call("task_give_back", claim_id=claim_id, error="failed", delay_s=3600)
        client.call("task_add", queue="jobs", task="report", payload="")
    results.run("overview, tasks", nodes, f"overview {store}")
    results.run("memory task-status", nodes, f"memory task-status jobs failed {store}")
    results.run("memory cancel-task", nodes, f"memory cancel-task jobs report {store}")
