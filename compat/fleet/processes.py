"""The servers and clients of a fleet."""

import json
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
from harness import servers
from harness.programs import require
from interfaces.program import PATIENT, TIMEOUT, Program, next_document

# Exit codes of the CLI.
NO_QUORUM, HELD, CONFIGURATION, LOST = 69, 75, 78, 79


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)


class Node(servers.Node):
    """A Redis server that keeps only the dumps that a test asks for."""

    def crash(self) -> None:
        """Restarts the server without saving."""
        run_id = self._info("run_id")
        self.ask("DEBUG", "CRASH-AND-RECOVER")
        wait_until(lambda: self.ask("PING") == "PONG")
        assert self._info("run_id") != run_id

    def ask(self, *words: str) -> str:
        command = [require("redis-cli"), "-p", str(self.port), *words]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()

    def field(self, name: str) -> str:
        return self.ask("HGET", "redfence:node", name)

    def writes(self) -> str:
        """Changes whenever the data does."""
        return self._info("rdb_changes_since_last_save")

    def _info(self, name: str) -> str:
        return next(line for line in self.ask("INFO").split() if line.startswith(f"{name}:"))


@dataclass
class Client:
    """One release's binary, with the list of nodes."""

    program: Program

    def run(self, *args: str, code: int | tuple[int, ...] = 0) -> subprocess.CompletedProcess[str]:
        with self.program.start(PATIENT, *args, stderr=subprocess.PIPE) as process:
            stdout, stderr = process.communicate()
        assert process.returncode in ([code] if isinstance(code, int) else code), f"{args}: {stdout}{stderr}"
        return subprocess.CompletedProcess(args, process.returncode, stdout, stderr)

    def acquire(self, resource: str, *args: str) -> Any:
        return json.loads(self.run("acquire", resource, "--ttl=1h", *args).stdout)

    @contextmanager
    def serve(self, *args: str) -> Iterator[httpx.Client]:
        with (
            self.program.start("serve", "--listen=127.0.0.1:0", "--json", PATIENT, *args) as server,
            httpx.Client(base_url=next_document(server)["url"], timeout=TIMEOUT, trust_env=False) as http,
        ):
            yield http


def lease(http: httpx.Client, resource: str) -> httpx.Response:
    return http.post("/v1/leases", json={"resource": resource, "ttl_ms": 300_000})


def under_new_lease(http: httpx.Client, resource: str) -> dict[str, str]:
    return {"redfence-lease": lease(http, resource).raise_for_status().json()["lease_id"]}


def claim_task(http: httpx.Client, **fields: object) -> httpx.Response:
    claim = {"holder": "worker", "claim_ms": 300_000, **fields}
    return http.post("/v1/tasks/jobs/claim", json=claim).raise_for_status()


def python_client(checkout: Path, binary: Path, program: str, *args: str) -> subprocess.Popen[str]:
    """Runs a program with the Python package of a checkout."""
    environment = {"PYTHONPATH": str(checkout / "python/src"), "REDFENCE_BIN": str(binary)}
    command, pipe = [sys.executable, "-c", program, *args], subprocess.PIPE
    return subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=environment)
