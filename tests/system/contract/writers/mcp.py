"""The MCP tools. The writers share a session, as subagents do."""

import asyncio
from functools import cache

from channels import McpSession

from .writer import Writer


@cache
def shared_session(deployment):
    return asyncio.create_task(McpSession(deployment.api).open())


class McpWriter(Writer):
    async def tool(self, name, **arguments):
        is_named = self.way.name != "results-claim"
        return await self.session.tool(name, **arguments, **({"agent": self.name} if is_named else {}))

    async def require(self, name, **arguments):
        result = await self.tool(name, **arguments)
        assert "code" not in result, result
        return result

    async def prepare(self):
        self.session = await asyncio.shield(shared_session(self.deployment))
        if self.way.task:
            self.claim = {"claim_id": (await self.require("task_claim", queue=self.name))["claim_id"]}

    async def attempt(self):
        if not self.lock:
            return await self.read_and_write({})
        held = await self.require("lock_acquire", resource=self.lock, purpose="count", wait_s=30)
        lease = {"lock_id": held["lock_id"]}
        is_acknowledged = await self.read_and_write(lease)
        await self.require("lock_release", **lease)
        return is_acknowledged

    async def read_and_write(self, lease):
        claim = self.claim if self.way.name == "results-claim" else {}
        item = await self.require("memory_read", key=self.key, **lease, **claim)
        change = {"key": self.key, "value": str(await self.compute(item["value"]))}
        if not self.way.task or self.way.name == "results-version":
            change["expected_version"] = item["version"]
        if self.way.task:
            result = await self.tool("task_complete", results=[change], **self.claim, **lease)
        else:
            result = await self.tool("memory_update", **change, **lease)
        assert result.get("code") in (None, "conflict"), result
        return "code" not in result
