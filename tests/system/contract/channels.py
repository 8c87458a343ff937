"""How the runner talks to the servers and to its programs."""

import asyncio
import itertools
import json
import ssl
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass, field
from subprocess import PIPE

HELLO = {"protocolVersion": "2025-11-25", "capabilities": {}, "clientInfo": {"name": "contract", "version": "1"}}


@dataclass
class Response:
    status: int
    headers: dict[str, str]
    text: str

    def json(self):
        return json.loads(self.text)

    def ok(self):
        assert self.status in (200, 201), self
        return self.json()


@dataclass
class Api:
    """Sends each HTTP request on a new connection, and never repeats one."""

    port: int
    tls: ssl.SSLContext | None = None
    headers: dict[str, str] = field(default_factory=dict)

    @property
    def url(self):
        return f"{'https' if self.tls else 'http'}://127.0.0.1:{self.port}"

    async def call(self, request, body="", headers=None, sent=lambda connection: None):
        body = body if isinstance(body, str) else json.dumps(body)
        fields = {"host": "localhost", "content-type": "application/json", "content-length": len(body)}
        head = "".join(f"{name}: {value}\r\n" for name, value in (fields | self.headers | (headers or {})).items())
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port, ssl=self.tls)
        with closing(writer):
            writer.write(f"{request} HTTP/1.0\r\n{head}\r\n{body}".encode())
            sent(writer)
            head, complete, text = (await reader.read()).decode().partition("\r\n\r\n")
        if not complete:
            raise ConnectionError(f"no response to {request}")
        status, *lines = head.split("\r\n")
        return Response(int(status.split()[1]), dict(line.split(": ", 1) for line in lines), text)


class McpSession:
    """One connection to the MCP tools at /mcp."""

    def __init__(self, api):
        self.api = api
        self.headers = {"accept": "application/json, text/event-stream"}
        self.requests = 0

    async def open(self):
        self.headers["mcp-session-id"] = (await self.send("initialize", HELLO, id=0)).headers["mcp-session-id"]
        await self.send("notifications/initialized", {})
        return self

    async def close(self):
        await self.api.call("DELETE /mcp", "", self.headers)

    async def send(self, method, params, **fields):
        message = {"jsonrpc": "2.0", "method": method, "params": params, **fields}
        return await self.api.call("POST /mcp", message, self.headers)

    async def tool(self, name, **arguments):
        self.requests += 1
        response = await self.send("tools/call", {"name": name, "arguments": arguments}, id=self.requests)
        if response.status == 404:
            return {"code": "no session"}
        messages = [line.removeprefix("data: ") for line in response.text.splitlines() if '"jsonrpc"' in line]
        if not messages:
            raise ConnectionError(response)
        return json.loads(json.loads(messages[-1])["result"]["content"][0]["text"])


class Program:
    """A process that answers requests as program/main.rs describes."""

    def __init__(self, process):
        self.process, self.pending, self.ids = process, {}, itertools.count()
        self.reading = asyncio.create_task(self._read())

    @classmethod
    @asynccontextmanager
    async def start(cls, *command):
        program = cls(await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE))
        try:
            yield program
        finally:
            program.process.stdin.close()
            await program.process.wait()

    async def call(self, op, on_event=None, **fields):
        number, result = next(self.ids), asyncio.Future()
        self.pending[number] = {"event": on_event, "result": result.set_result}
        self.process.stdin.write(json.dumps({"id": number, "op": op, **fields}).encode() + b"\n")
        await asyncio.wait([result, self.reading], return_when=asyncio.FIRST_COMPLETED)
        assert result.done(), f"the program has ended: {self.reading}"
        return result.result()

    def kill(self):
        with suppress(ProcessLookupError):
            self.process.kill()

    async def _read(self):
        async for line in self.process.stdout:
            message = json.loads(line)
            handlers = self.pending[message.pop("id")]
            [(kind, content)] = message.items()
            handlers[kind](content)
