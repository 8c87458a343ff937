"""A client of `redfence mcp` on stdio."""

import itertools
import json
import subprocess
from typing import Any

from program import next_document


class McpClient:
    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process
        self.ids = itertools.count()
        identity = {"name": "agent", "version": "1"}
        self.request("initialize", protocolVersion="2025-06-18", capabilities={}, clientInfo=identity)
        self._send(method="notifications/initialized")

    def request(self, method: str, **params: Any) -> Any:
        id_ = next(self.ids)
        self._send(id=id_, method=method, params=params)
        while (reply := next_document(self.process)).get("id") != id_:
            pass
        if "error" in reply:
            raise RuntimeError(f"{method} {params} failed: {reply['error']}")
        return reply["result"]

    def call(self, tool: str, /, **arguments: Any) -> Any:
        return self.request("tools/call", name=tool, arguments=arguments)["structuredContent"]

    def _send(self, **message: Any) -> None:
        print(json.dumps({"jsonrpc": "2.0", **message}), file=self.process.stdin, flush=True)
