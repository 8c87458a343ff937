"""Starts the processes of a drill on loopback ports, and ends them afterwards. Linux only."""

import argparse
import asyncio
import contextlib
import os
import re
import resource
import socket
import subprocess
import sys
import tempfile
from collections.abc import Awaitable, Callable
from pathlib import Path

Process = subprocess.Popen[bytes]

DEFAULT_STORE = "sqlite:memory"


class Rig:
    def __init__(self, binary: Path, small: bool, stack: contextlib.ExitStack, store: str = DEFAULT_STORE) -> None:
        self.store = store
        self.binary, self.small, self.stack = binary.resolve(), small, stack
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.log = stack.enter_context(open(self.folder / "log", "ab"))

    def port(self) -> int:
        """A port that stays reserved, also while its server restarts."""
        reserved = self.stack.enter_context(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        return int(reserved.getsockname()[1])

    def write(self, name: str, text: str) -> None:
        (self.folder / "new").write_text(text)
        (self.folder / "new").replace(self.folder / name)

    def read(self, name: str) -> str:
        return (self.folder / name).read_text()

    def spawn(self, *command: object, **variables: str) -> Process:
        env = {"PATH": os.environ["PATH"] + ":/usr/sbin", **variables}
        process = subprocess.Popen(map(str, command), cwd=self.folder, env=env, stdout=self.log, stderr=self.log)
        self.stack.enter_context(process)
        self.stack.callback(process.kill)
        return process

    async def run(self, command: str) -> None:
        assert await asyncio.to_thread(self.spawn(*command.split()).wait) == 0, command

    async def listening(self, port: int, *command: object, **variables: str) -> Process:
        process = self.spawn(*command, **variables)

        def accepts() -> bool:
            assert process.poll() is None, f"{command} ended"
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        await until(accepts)
        return process

    async def redis(self, count: int, *options: str) -> list[int]:
        ports = [self.port() for _ in range(count)]
        program = os.environ.get("REDFENCE_REDIS_SERVER", "redis-server")
        for port in ports:
            await self.listening(port, program, "--bind", "127.0.0.1", "--port", port, "--save", "", *options)
        return ports

    async def server(self, port: int, nodes: list[int], *options: str) -> Process:
        """A server that is limited to 512 MiB and 1,024 files."""
        caps = ["prlimit", "--nofile=1024", f"--data={512 << 20}", "--core=0"]
        urls = ",".join(f"redis://127.0.0.1:{node}" for node in nodes)
        serve = [self.binary, "serve", f"--listen=127.0.0.1:{port}", f"--nodes={urls}", *options]
        return await self.listening(port, *caps, *serve, *(["--node-timeout=20s"] if self.small else []))

    async def haproxy(self, port: int, servers: list[int], authority: str) -> Process:
        """HAProxy with the shipped configuration. It presents the certificate in server.pem."""
        self.write("proxy.pem", self.read("server.pem") + self.read("server.key"))
        variables = {f"SERVER_{number}": f"127.0.0.1:{server}" for number, server in enumerate(servers, 1)}
        variables.update(LISTEN=f"127.0.0.1:{port}", CERTIFICATE="proxy.pem", CA=authority)
        config = Path(__file__).resolve().parents[1] / "haproxy/haproxy.cfg"
        return await self.listening(port, "haproxy", "-db", "-n", 200, "-f", config, **variables)


async def until(condition: Callable[[], bool]) -> None:
    for _ in range(3000):
        if condition():
            return
        await asyncio.sleep(0.02)
    raise TimeoutError(condition)


def peak_memory(process: Process) -> str:
    (kilobytes,) = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())
    return f"{int(kilobytes) / 1024:.0f} MiB"


def main(drill: Callable[[Rig], Awaitable[None]], description: str | None) -> None:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("binary", type=Path, help="the redfence program")
    parser.add_argument("--small", action="store_true", help="a short run with generous deadlines")
    parser.add_argument("--store", default=DEFAULT_STORE, help="for the overload drill: an empty store that it fills")
    arguments = parser.parse_args()
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(files, 20_000), files))
    with contextlib.ExitStack() as stack:
        rig = Rig(arguments.binary, arguments.small, stack, arguments.store)
        try:
            asyncio.run(asyncio.wait_for(drill(rig), 240 if rig.small else 1800))
        except Exception:
            print(rig.read("log")[-3000:], file=sys.stderr)
            raise
