"""A minimal MCP client."""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from redfence.server import binary


class Agent:
    """An MCP client of `redfence mcp`."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process
        hello = {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}
        self._ask("initialize", hello)
        self._send({"method": "notifications/initialized"})

    def call(self, tool: str, **arguments: Any) -> Any:
        return self._ask("tools/call", {"name": tool, "arguments": arguments})["structuredContent"]

    def start(self, tool: str, **arguments: Any) -> None:
        """Does not wait for the result."""
        self._request = os.urandom(8).hex()
        self._send({"id": self._request, "method": "tools/call", "params": {"name": tool, "arguments": arguments}})

    def cancel_last_call(self) -> None:
        self._send({"method": "notifications/cancelled", "params": {"requestId": self._request}})

    def _send(self, message: dict[str, Any]) -> None:
        print(json.dumps({"jsonrpc": "2.0", **message}), file=self.process.stdin, flush=True)

    def _ask(self, method: str, params: dict[str, Any]) -> Any:
        self._request = os.urandom(8).hex()
        self._send({"id": self._request, "method": method, "params": params})
        assert self.process.stdout is not None
        return next(message["result"] for message in map(json.loads, self.process.stdout) if "id" in message)


@contextmanager
def agent(*options: str) -> Iterator[Agent]:
    pipe = subprocess.PIPE
    with subprocess.Popen([binary(), "mcp", *options], stdin=pipe, stdout=pipe, text=True) as process:
        yield Agent(process)
