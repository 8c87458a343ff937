"""`redfence run`. The library makes the command's calls to the store, with the tokens in its environment."""

import asyncio
import os
import signal
from contextlib import suppress
from subprocess import PIPE

from harness.programs import BINARY

from .holder import Grant
from .rust import RustHolder

COMMAND = "echo PID=$$ $(env | grep -E '^REDFENCE_(TOKEN|BARRIER|RESOURCE|BACKEND_ID)='); read line"
OUTCOMES = {0: "finished", 75: "busy", 79: "lost", 128 + signal.SIGTERM: "cancelled", -signal.SIGTERM: "cancelled"}


class RunHolder(RustHolder):
    cancelled = False

    def arguments(self):
        wanted = self.wanted
        yield from [wanted.name, f"--ttl={wanted.ttl}s", *self.deployment.options]
        yield from {
            "lock": [],
            "permit": ["--permits=1"],
            "set": [f"--also={wanted.companion}"],
            "reader": ["--read"],
            "writer": ["--write"],
            "term": ["--leader", f"--value={wanted.name}"],
        }[wanted.kind]
        if not wanted.wait:
            yield "--timeout=0s" if wanted.kind == "term" else "--nowait"
        if wanted.min_hold:
            yield f"--min-hold={wanted.min_hold}s"

    async def hold(self):
        command = [BINARY, "run", *self.arguments(), "-c", COMMAND]
        environment = {"PATH": os.environ["PATH"], "TMPDIR": self.deployment.rig.folder, **self.deployment.environment}
        self.process = await asyncio.create_subprocess_exec(
            *command, stdin=PIPE, stdout=PIPE, env=environment, start_new_session=True
        )
        try:
            async for line in self.process.stdout:
                await self.follow(dict(word.split("=", 1) for word in line.decode().split()))
                if self.finishing.is_set() and self.wanted.min_hold:
                    # The hold must outlast the process.
                    return "finished"
                if self.wanted.kind == "term" and not (self.wanted.again or self.cancelled or self.finishing.is_set()):
                    # It would campaign again.
                    self.process.terminate()
                    await self.process.wait()
                    return "lost"
            code = await self.process.wait()
            return OUTCOMES.get(code, f"exit code {code}")
        finally:
            with suppress(ProcessLookupError):
                self.process.kill()
            await self.process.wait()

    async def follow(self, variables):
        """Returns when the command has ended."""
        await self.call("adopt", **variables)
        self.grant = Grant(int(variables["REDFENCE_TOKEN"]), variables["REDFENCE_RESOURCE"])
        with suppress(ProcessLookupError):
            while True:
                os.kill(int(variables["PID"]), 0)
                await asyncio.sleep(0.1)
        self.grant = None

    async def finish(self):
        self.finishing.set()
        self.process.stdin.write(b"\n")

    async def cancel(self):
        self.cancelled = True
        self.process.terminate()
