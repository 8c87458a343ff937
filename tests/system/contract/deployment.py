"""The processes that the cells of one case share, and their faults."""

import asyncio
import json
import signal
import ssl
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from subprocess import PIPE

from channels import Api, Program
from harness.programs import BINARY, require
from harness.servers import require_backend
from rig import Rig

# Seconds after which a step is considered hung.
LIMIT = 120

TOKEN = "the-token-of-the-witness"


@asynccontextmanager
async def deploy(backend, route=None, store=None, **settings):
    """Without `store`, PostgreSQL is its own store, and the other back ends have one on Redis."""
    program = require_backend(backend)
    if store == "postgres":
        require_backend(store)
    if route == "haproxy":
        require("haproxy")
        require("openssl")
    async with AsyncExitStack() as stack:
        deployment = Deployment(backend, stack, **settings)
        try:
            await asyncio.wait_for(deployment.start(program, route, store), 3 * LIMIT)
            yield deployment
        finally:
            print(deployment.rig.read("log")[-4000:])


class Deployment:
    """The clients under test use `api`. Their rivals and the checks use `witness`, a server that never restarts."""

    def __init__(self, backend, stack, binary=BINARY, node_timeout="10s", behind_haproxy=3):
        self.backend, self.stack, self.rig = backend, stack, Rig(binary, True, stack)
        self.binary = binary
        self.node_timeout = node_timeout
        self.behind_haproxy = behind_haproxy
        self.environment = {"HOME": str(self.rig.folder)}
        self.tls, self.servers, self.in_outage = None, {}, False

    async def start(self, program, route, store):
        self.nodes = await self.stack.enter_async_context(Program.start(program, "backend", self.backend))
        self.store_host = self.nodes
        if store == "postgres" and self.backend != "postgres":
            self.store_host = await self.stack.enter_async_context(Program.start(program, "backend", store))
        locks, _ = await self.nodes.call("connect")
        _, self.store = await self.store_host.call("connect")
        if store == "sqlite":
            self.store = f"sqlite:{self.rig.folder / 'memory.sqlite'}"
        self.options = [f"--{'nodes' if self.backend == 'redis' else 'backend'}={locks}"]
        self.options.append(f"--node-timeout={self.node_timeout}")
        if self.backend == "redis":
            await self.command("init")
        rights = ["lock", "read", "write", "admin"]
        self.rig.write("tokens", json.dumps([{"name": "witness", "token": TOKEN, "rights": rights}]))
        self.witness = Api(self.rig.port(), headers={"authorization": f"Bearer {TOKEN}"})
        # The checks use this build's client, which needs a server of this build.
        await self.serve(self.witness, "--tokens=tokens", binary=BINARY)
        self.rust = await self.stack.enter_async_context(Program.start(program, "client", locks, self.store))
        # The answer shows that it has opened the store.
        await self.rust.call("finish", holder=0)
        await {None: self._direct, "relay": self._relay, "haproxy": self._haproxy}[route]()

    async def command(self, verb):
        process = self.rig.spawn(self.binary, verb, *self.options, **self.environment)
        assert await asyncio.to_thread(process.wait) == 0, verb

    async def memory(self, *arguments, store=None):
        """The exit code of `redfence memory`, and its output or else its error."""
        command = [self.binary, "memory", f"--store={store or self.store}", "--json", *arguments]
        process = await asyncio.create_subprocess_exec(*command, stdout=PIPE, stderr=PIPE, env=self.environment)
        output, error = await process.communicate()
        return process.returncode, error if process.returncode else output

    async def serve(self, api, *options, binary=None):
        binary = binary or self.binary
        command = [binary, "serve", f"--listen=127.0.0.1:{api.port}", f"--store={self.store}", "--tools=tasks"]
        command += ["--tls-certificate=server.pem", "--tls-key=server.key"] if api.tls else []
        self.servers[api.port] = await self.rig.listening(
            api.port, *command, *self.options, *options, **self.environment
        )
        if not self.in_outage:
            await _ready(api)

    async def _start_servers(self, count):
        self.ports = [self.rig.port() for _ in range(count)]
        for number in range(count):
            await self.start_server(number)

    async def _direct(self):
        await self._start_servers(1)
        self.api = Api(self.ports[0])

    async def _relay(self):
        async def copy(reader, writer):
            with closing(writer), suppress(OSError):
                while data := await reader.read(1 << 16):
                    writer.write(data)

        async def relay(requests, client):
            self.relayed.append(client)
            responses, server = await asyncio.open_connection("127.0.0.1", self.ports[0])
            with suppress(asyncio.CancelledError):
                await asyncio.gather(copy(requests, server), copy(responses, client))

        await self._start_servers(2)
        self.api, self.relayed = Api(self.rig.port()), []
        self.stack.callback((await asyncio.start_server(relay, "127.0.0.1", self.api.port)).close)

    async def _haproxy(self):
        rig, issue = self.rig, "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=redfence"
        await rig.run(f"{issue} -addext subjectAltName=DNS:redfence,IP:127.0.0.1 -keyout server.key -out server.pem")
        self.tls = ssl.create_default_context(cafile=rig.folder / "server.pem")
        await self._start_servers(self.behind_haproxy)
        self.api = Api(rig.port(), self.tls)
        # The configuration names three servers.
        absent = [rig.port() for _ in range(3 - self.behind_haproxy)]
        await rig.haproxy(self.api.port, self.ports + absent, "server.pem")
        await _ready(self.api)

    # The faults.

    async def start_outage(self):
        self.in_outage = True
        await self.nodes.call("cut")

    async def end_outage(self):
        self.in_outage = False
        await self.nodes.call("connect")
        await self.store_host.call("connect")
        await _ready(self.witness)

    async def cut_nodes(self, *nodes):
        for node in nodes:
            await self.nodes.call("cut-node", node=node)

    async def cut_store(self):
        await self.store_host.call("cut-store")

    async def drop_store_replies(self):
        await self.store_host.call("drop-store-replies")

    async def drop_connections(self):
        await self.nodes.call("reset")

    async def restart_nodes(self):
        """Redis nodes lose their data, one at a time. The other back ends keep theirs."""
        for node in range(3 if self.backend == "redis" else 1):
            await self.nodes.call("restart", node=node)
            if self.backend == "redis":
                await self.command("join")
        await _ready(self.witness)

    async def start_server(self, number=0):
        await self.serve(Api(self.ports[number], self.tls))

    async def stop_server(self, number=0, how=signal.SIGKILL):
        server = self.servers[self.ports[number]]
        server.send_signal(how)
        await asyncio.to_thread(server.wait)

    async def restart_server(self):
        await self.stop_server()
        await self.start_server()

    async def switch_server(self):
        self.ports.reverse()
        for client in self.relayed:
            client.close()


async def _ready(api):
    while (await api.call("GET /readyz")).status != 200:
        await asyncio.sleep(0.1)
