"""The clients' processes, the network between them and HAProxy, and the faults of all parts."""

import asyncio
import json
import os
import random
import signal
import sys
from contextlib import closing, suppress

from channels import Api
from deployment import LIMIT
from harness.programs import CHECKOUT
from rig import until

from soak.plan import OF_CLIENTS


class Faults:
    def __init__(self, deployment, plan, checkout, recorder):
        self.deployment = deployment
        self.plan = plan
        self.checkout = checkout
        self.recorder = recorder
        self.api = Api(deployment.rig.port(), deployment.tls)
        # Each start of a client has a new name.
        self.names = {}
        self.processes = {}
        self._delay = 0
        self._loss = 0

    async def start(self):
        self.deployment.stack.callback((await asyncio.start_server(self._relay, "127.0.0.1", self.api.port)).close)
        await asyncio.gather(*map(self._start_client, self.plan.clients))

    async def inject(self, faults):
        for fault in faults:
            await asyncio.sleep(fault["after"])
            client = self.names[fault["target"]] if fault["name"] in OF_CLIENTS else ""
            with self.recorder.call("fault", fault["name"], client=client):
                await asyncio.wait_for(getattr(self, fault["name"])(fault["target"], fault["seconds"]), LIMIT)

    async def lose_minority(self):
        await self.deployment.command("join")
        with self.recorder.call("fault", "lose_minority"):
            await self.deployment.cut_nodes(self.plan.last_node)

    async def kill_client(self, client, seconds, how=signal.SIGKILL):
        self._signal(client, how)
        try:
            await until(lambda: self.processes[client].poll() is not None)
        except TimeoutError:
            with self.recorder.call("crash", f"{self.names[client]} has outlasted {how.name} by a minute"):
                self._signal(client, signal.SIGKILL)
        await asyncio.sleep(seconds)
        await self._start_client(client)

    async def interrupt_client(self, client, seconds):
        await self.kill_client(client, seconds, signal.SIGINT)

    async def terminate_client(self, client, seconds):
        await self.kill_client(client, seconds, signal.SIGTERM)

    async def pause_client(self, client, seconds):
        self._signal(client, signal.SIGSTOP)
        await asyncio.sleep(seconds)
        self._signal(client, signal.SIGCONT)

    async def kill_server(self, number, seconds, how=signal.SIGKILL):
        await self.deployment.stop_server(number % 2, how)
        await asyncio.sleep(seconds)
        await self.deployment.start_server(number % 2)

    async def terminate_server(self, number, seconds):
        await self.kill_server(number, seconds, signal.SIGTERM)

    async def pause_server(self, number, seconds):
        server = self.deployment.servers[self.deployment.ports[number % 2]]
        server.send_signal(signal.SIGSTOP)
        await asyncio.sleep(seconds)
        server.send_signal(signal.SIGCONT)

    async def late_replies(self, _, seconds):
        self._delay = seconds
        await asyncio.sleep(seconds)
        self._delay = 0
        await asyncio.sleep(seconds)

    async def lost_replies(self, _, seconds):
        self._loss = 0.3
        await asyncio.sleep(seconds)
        self._loss = 0

    async def restart_node(self, number, _):
        """It loses its data, and rejoins before the next one restarts."""
        await self.deployment.nodes.call("restart", node=number % 3)
        await self.deployment.command("join")

    async def cut_nodes(self, number, seconds):
        await self.deployment.cut_nodes(*range(3)[-1 - number % 3 :])
        await asyncio.sleep(seconds)
        await self.deployment.end_outage()

    async def late_node_replies(self, number, seconds):
        await self.deployment.nodes.call("delay", ms=200 * (1 + number))
        await asyncio.sleep(seconds)
        await self.deployment.end_outage()

    async def lost_store_replies(self, _, seconds):
        await self.deployment.drop_store_replies()
        await asyncio.sleep(seconds)
        await self.deployment.cut_store()
        await self.deployment.end_outage()

    async def kill_store(self, *_):
        await self.deployment.store_host.call("restart-store")
        await self.deployment.end_outage()

    async def fail_over_store(self, *_):
        await self.deployment.store_host.call("fail-over-store")
        await self.deployment.end_outage()

    def _signal(self, client, how):
        """A client that has crashed has recorded that."""
        if self.processes[client].poll() is None:
            os.killpg(self.processes[client].pid, how)

    async def _start_client(self, client):
        rig = self.deployment.rig
        name = f"{client}.{len(list(rig.folder.glob(f'{client}.*.ready')))}"
        path = [self.checkout / "python/src", CHECKOUT / "tests/system/contract", CHECKOUT / "tests/support"]
        command = [sys.executable, "-m", "soak.client", name, self.api.url, json.dumps(self.plan.clients[client])]
        # With setsid, it leads a process group that also contains its commands.
        self.processes[client] = rig.spawn("setsid", *command, PYTHONPATH=os.pathsep.join(map(str, path)))
        self.names[client] = name
        await until(lambda: (rig.folder / f"{name}.ready").exists() and rig.read(f"{name}.ready"))
        assert rig.read(f"{name}.ready").startswith(str(path[0])), "the client has imported another package"

    async def _relay(self, requests, client):
        with closing(client), suppress(OSError, asyncio.CancelledError):
            replies, proxy = await asyncio.open_connection("127.0.0.1", self.deployment.api.port)
            await asyncio.gather(self._copy(requests, proxy, False), self._copy(replies, client, True))

    async def _copy(self, messages, receiver, are_replies):
        with closing(receiver), suppress(OSError):
            while data := await messages.read(1 << 16):
                if are_replies and random.random() < self._loss:
                    return
                if are_replies and self._delay:
                    await asyncio.sleep(self._delay)
                receiver.write(data)
