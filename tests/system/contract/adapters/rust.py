"""The library, through program/client.rs."""

from dataclasses import asdict

from .holder import Grant, Holder


class RustHolder(Holder):
    async def call(self, op, **fields):
        return await self.deployment.rust.call(op, holder=self.number, **asdict(self.wanted), **fields)

    async def hold(self):
        def record(grant):
            self.grant = grant and Grant(**grant)

        return await self.call("hold", on_event=record, companion=self.wanted.companion)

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
