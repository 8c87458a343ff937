"""The library, through program/writer.rs."""

import asyncio

from .writer import TTL, Writer


class RustWriter(Writer):
    claim = None

    async def call(self, op, **fields):
        terms = {"way": self.way.name, "key": self.key, "name": self.name, "ttl": TTL, "claim": self.claim}
        result = await self.deployment.rust.call(op, writer=self.number, **terms, **fields)
        assert "error" not in result, result["error"]
        return result["value"]

    async def prepare(self):
        if self.way.task:
            self.claim = await self.call("claim")

    async def attempt(self):
        async def resume(count):
            await self.compute(count)
            await self.call("resume")

        async with asyncio.TaskGroup() as group:
            return await self.call("attempt", on_event=lambda count: group.create_task(resume(count)))
