"""Real servers on loopback ports. `redfence-contract backend` starts them with the fixtures of the Rust tests."""

import json
import os
import socket
import subprocess
from contextlib import ExitStack
from functools import cache
from typing import Any

from harness.programs import BINARY, built, missing


class Backend:
    """A lock service and a store that end with `stack`. tests/system/contract/program/backend.rs defines the kinds."""

    def __init__(self, stack: ExitStack, kind: str, *settings: str) -> None:
        command = [require_backend(kind), "backend", kind, *settings]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self._process = stack.enter_context(process)
        self.url, self.store = self._call("connect")

    def cut(self) -> None:
        """Makes both unreachable."""
        self._call("cut")

    def black_hole(self) -> None:
        """Silently drops all their traffic."""
        self._call("black-hole")

    def abandon(self) -> None:
        """Silently drops the traffic of their open connections."""
        self._call("abandon")

    def delay(self, seconds: float) -> None:
        """Delays each of their replies."""
        self._call("delay", ms=round(seconds * 1000))

    def _call(self, op: str, **arguments: object) -> Any:
        assert self._process.stdout
        print(json.dumps({"id": 0, "op": op, **arguments}), file=self._process.stdin, flush=True)
        answer = self._process.stdout.readline()
        assert answer, f"{self._process.args!r} has ended"
        return json.loads(answer)["result"]


class Node(Backend):
    """One Redis server, which `cut` kills. Each setting is a line of its configuration."""

    def __init__(self, stack: ExitStack, *settings: str) -> None:
        super().__init__(stack, "one-redis", *settings)
        self.port = int(self.url.rpartition(":")[2])

    def send_signal(self, number: int) -> None:
        os.kill(self._call("pid"), number)

    def add_replica(self) -> None:
        """Returns once the replica acknowledges writes."""
        self._call("replicate")

    def sentinel(self, stack: ExitStack, group: str) -> "Node":
        """Starts a Sentinel with default settings that watches this server."""
        return Node(stack, f"sentinel monitor {group} 127.0.0.1 {self.port} 1")


@cache
def require_backend(kind: str) -> str:
    """The program that starts this back end. The test is skipped without its servers or its Cargo feature."""
    program = str(built("redfence-contract"))
    if reason := subprocess.check_output([program, "missing", kind], text=True).strip():
        missing(reason)
    if kind in ("etcd", "zookeeper"):
        # Port 0 is never open, so this reaches no server.
        status = subprocess.run([BINARY, "status", "x", f"--backend={kind}://127.0.0.1:0"], capture_output=True, env={})
        if b"feature" in status.stderr:
            missing(f"{BINARY.name} was built without the Cargo feature {kind}")
    return program


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])
