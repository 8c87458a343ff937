"""The HTTP API, with the heartbeats and the deadline of docs/serve.md."""

import asyncio
from contextlib import suppress
from time import monotonic

from .holder import Grant, Holder

FAILURES = {"fenced": "lost", "no_quorum": "unavailable", "contended": "busy"}


def failure(response):
    code = response.json()["code"]
    return FAILURES.get(code, code)


class HttpHolder(Holder):
    cancelled = False

    @property
    def api(self):
        return self.deployment.api

    def request(self):
        wanted, name = self.wanted, self.wanted.name
        times = {"ttl_ms": wanted.ttl * 1000, "wait_ms": min(wanted.wait, 60) * 1000}
        if wanted.kind == "claim":
            claim = {"holder": "http", "claim_ms": times["ttl_ms"], "wait_ms": times["wait_ms"], "lease": True}
            return f"POST /v1/tasks/{name}/claim", claim
        if wanted.kind == "set":
            return "POST /v1/leases/batch", {"resources": [wanted.companion, name], **times}
        fields = {
            "lock": {},
            "permit": {"permits": 1},
            "reader": {"mode": "read"},
            "writer": {"mode": "write"},
            "term": {"mode": "leader", "value": name},
        }
        return "POST /v1/leases", {"resource": name, **times, **fields[wanted.kind]}

    async def hold(self):
        sent = monotonic()
        try:
            response = await self.api.call(*self.request(), sent=lambda writer: setattr(self, "connection", writer))
        except ConnectionError:
            if self.cancelled:
                return "cancelled"
            raise
        if response.status not in (200, 201):
            return "busy" if response.status == 204 else failure(response)
        body = response.json()
        if self.wanted.kind == "claim":
            body.update(token=body["number"], validity_ms=self.wanted.ttl * 1000)
        self.leases = body.get("leases", [body])
        self.deadline = deadline(sent, self.leases)
        lock = f"{self.wanted.name}/permit-{body['permit']}" if self.wanted.kind == "permit" else self.wanted.name
        self.grant = Grant(self.leases[-1]["token"], body.get("resource", lock))
        kept = await self.work()
        self.grant = None
        if not kept:
            if self.wanted.kind == "set":
                await self.release()
            return "lost"
        outcome = await self.release()
        return "finished" if outcome == "released" else outcome

    async def work(self):
        while (left := self.deadline - monotonic()) > 0:
            if await self.finishes_within(max(left / 4, 0.1)):
                return True
            with suppress(OSError):
                async with asyncio.timeout(self.deadline - monotonic()):
                    if await self.renew() == "lost":
                        break
        return False

    async def renew(self):
        sent = monotonic()
        responses = [await self.api.call(f"POST /v1/leases/{lease['lease_id']}/heartbeat", {}) for lease in self.leases]
        for response in responses:
            if response.status != 200:
                return failure(response)
        self.deadline = deadline(sent, [response.json() for response in responses])
        return "renewed"

    async def release(self):
        responses = [await self.api.call(f"DELETE /v1/leases/{lease['lease_id']}") for lease in self.leases]
        return " and ".join({response.ok()["outcome"] for response in responses})

    async def cancel(self):
        self.cancelled = True
        self.connection.write_eof()

    async def read(self, key):
        response = await self.api.call(f"GET /v1/memory/{key}", "", {"redfence-lease": self.leases[-1]["lease_id"]})
        return response.text if response.status == 200 else failure(response)

    async def write(self, key, value):
        response = await self.api.call(f"PUT /v1/memory/{key}", value, {"redfence-lease": self.leases[-1]["lease_id"]})
        return "written" if response.status == 200 else failure(response)


def deadline(sent, answers):
    return sent + min(0.84 * answer["elapsed_ms"] + answer["validity_ms"] for answer in answers) / 1000
