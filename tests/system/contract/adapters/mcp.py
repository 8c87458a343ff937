"""The MCP tools at /mcp, with one session for each holder. The server chooses the TTL of a lock."""

import asyncio
from contextlib import suppress

from channels import McpSession

from .holder import Grant, Holder

FAILURES = {"lock_lost": "lost", "stale": "lost"}


class McpHolder(Holder):
    version = 0
    lost = False

    async def tool(self, name, **arguments):
        result = await self.session.tool(name, **arguments)
        self.lost |= result.get("code") == "no session"
        # Any result can report a loss, and only one does.
        self.lost |= any("lost" in each for each in result.get("locks_held", []) + result.get("claims_lost", []))
        return result

    async def hold(self):
        self.session = await McpSession(self.deployment.api).open()
        try:
            # The end of a session that has made only one call releases nothing.
            with suppress(OSError):
                await self.tool("lock_list", prefix="unrelated")
            return await (self.claim() if self.wanted.kind == "claim" else self.lock())
        except asyncio.CancelledError:
            return "cancelled"
        finally:
            self.grant = None

    async def lock(self):
        wanted = self.wanted
        held = await self.tool("lock_acquire", resource=wanted.name, purpose="work", wait_s=min(wanted.wait, 30))
        if "code" in held:
            return held["code"]
        # A model never sees a lock's token.
        self.lease, self.grant = {"lock_id": held["lock_id"]}, Grant(None, wanted.name)
        if not await self.work():
            return "lost"
        result = await self.tool("lock_release", **self.lease)
        return "finished" if result.get("outcome") == "released" else result

    async def claim(self):
        queue, wait = self.wanted.name, min(self.wanted.wait, 30)
        held = await self.tool("task_claim", queue=queue, claim_s=self.wanted.ttl, renew=True, wait_s=wait)
        if held["task"] is None:
            return "busy"
        self.lease, self.grant = {"claim_id": held["claim_id"]}, Grant(held["number"], queue)
        if not await self.work():
            return "lost"
        result = await self.tool("task_give_back", queue=queue, task=held["task"], number=held["number"])
        return "finished" if result.get("given_back") else result

    async def work(self):
        while not self.lost and not await self.finishes_within(1):
            with suppress(OSError):
                await self.tool("lock_status", resource="unrelated")
        return not self.lost

    async def cancel(self):
        working = self.grant is not None
        self.outcome.cancel()
        if working:
            await self.session.close()
        else:
            await self.session.send("notifications/cancelled", {"requestId": self.session.requests})

    async def read(self, key):
        result = await self.tool("memory_read", key=key, **self.lease)
        return failure(result) or result["value"] or "missing"

    async def write(self, key, value):
        result = await self.tool("memory_update", key=key, value=value, expected_version=self.version, **self.lease)
        self.version = result.get("version", self.version)
        return failure(result) or "written"


def failure(result):
    return FAILURES.get(result.get("code"), result.get("code"))
