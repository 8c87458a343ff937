"""The library, through program/client.rs."""

import asyncio
from dataclasses import asdict

from .holder import Grant, Holder


class RustHolder(Holder):
    async def call(self, op, **fields):
        return await self.deployment.rust.call(op, holder=self.number, **asdict(self.wanted), **fields)

    async def hold(self):
        def record(grant):
            self.grant = grant and Grant(**grant)

        while True:
            outcome = await self.call("hold", on_event=record, companion=self.wanted.companion)
            # A dropped guard gives its task back in the background, and a claim does not wait.
            if (outcome, self.wanted.kind) != ("busy", "claim") or not self.wanted.wait:
                return outcome
            await asyncio.sleep(0.1)

    async def finish(self):
        await self.call("finish")

    async def cancel(self):
        await self.call("cancel")

    async def read(self, key):
        return await self.call("read", key=key)

    async def write(self, key, value):
        return await self.call("write", key=key, value=value)

    async def watch(self):
        return await self.call("watch")
