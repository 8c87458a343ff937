"""The steps that contract.toml names. Their subject is the holder under test."""

import asyncio
from dataclasses import replace
from urllib.parse import quote

from adapters import HOLDERS, HttpHolder, RustHolder
from adapters.holder import Wanted
from deployment import LIMIT
from table import TABLE

POLL = 0.1

# The kind that excludes another, if that is not the same one.
RIVALS = {"reader": "writer", "writer": "reader", "set": "lock"}


class Rival(HttpHolder):
    @property
    def api(self):
        return self.deployment.witness


class Steps:
    def __init__(self, deployment, cell):
        self.deployment, self.witness, self.adapter = deployment, deployment.witness, HOLDERS[cell.interface]
        self.kind, self.name, self.key = cell.kind, str(cell), f"value.{cell}"
        self.wanted = Wanted(cell.kind, self.name, cell.ttl, LIMIT)
        self.holders, self.tokens = [], {}

    async def prepare(self):
        if self.kind == "claim":
            (await self.witness.call(f"POST /v1/tasks/{self.name}", {"task": "task", "payload": ""})).ok()

    # Acquiring.

    async def asks(self):
        self.holder = self._start(self.adapter)

    async def asks_with_hold(self):
        self.holder = self._start(self.adapter, wait=0, min_hold=2 * LIMIT)

    async def leads(self):
        self.holder = self._start(self.adapter, again=True)

    async def is_granted(self):
        self.grant = await self._granted(self.holder)
        assert self.grant, self.holder.outcome.result()

    async def acquires(self):
        await self.asks()
        await self.is_granted()

    async def is_refused(self):
        await self._refused(self._start(self.adapter, wait=0))

    async def is_unsupported(self):
        assert not await self._granted(self.holder)
        assert self.holder.outcome.result() == "unsupported"

    async def waits(self):
        while not (self.holder.grant or self.holder.outcome.done() or await self._has_queued()):
            await asyncio.sleep(POLL)
        # Time for a wrong grant to arrive.
        await asyncio.sleep(2)
        assert not self.holder.outcome.done(), self.holder.outcome.result()
        assert not self.holder.grant
        assert self.kind != "set" or await self._is_held(self.wanted.companion)

    # Holding.

    async def outlasts_ttl(self):
        await asyncio.sleep(self.wanted.ttl + 1)

    async def excludes(self):
        for name in [self.name, self.wanted.companion] if self.kind == "set" else [self.name]:
            await self._refused(self._start_rival(name=name, wait=0))

    async def holds(self):
        """The work still runs under its first grant, others are refused, and a leader is visible."""
        await self.excludes()
        while self.kind == "term" and self.holder.grant:
            if leader := (await self.witness.call(f"GET /v1/leaders/{self.name}")).json().get("leader"):
                assert (leader["token"], leader["value"]) == (self.grant.token, self.name)
                break
            await asyncio.sleep(5 * POLL)
        assert self.holder.grant == self.grant

    async def renews(self):
        assert await self.holder.renew() == "renewed"

    async def is_unknown_there(self):
        answers = await asyncio.gather(self.holder.renew(), self.holder.read(self.key))
        assert answers == ["unavailable"] * 2
        assert self.holder.grant == self.grant
        assert await self.holder.release() == "unknown"
        await self.excludes()

    async def watches(self):
        self.observed = asyncio.create_task(self.holder.watch())

    async def is_observed(self):
        assert await self.observed == self.name

    # Ending.

    async def finishes(self):
        await self._finish(self.holder)

    async def cancels(self):
        await self.holder.cancel()
        assert await self.holder.outcome == "cancelled"

    async def is_broken(self):
        if self.kind == "claim":
            claim = {"task": "task", "number": self.grant.token}
            assert (await self.witness.call(f"POST /v1/tasks/{self.name}/give-back", claim)).status < 300
        else:
            request = f"POST /v1/locks/{quote(self.grant.resource, '')}/break"
            assert (await self.witness.call(request, {"reason": "test"})).ok()["broken"]

    async def is_told(self):
        assert await self.holder.outcome == "lost"

    async def stops_work(self):
        while self.holder.grant:
            await asyncio.sleep(POLL)

    # Calls to the store.

    async def writes(self):
        assert await self.holder.write(self.key, "in time") == "written"

    async def reads(self):
        assert await self.holder.read(self.key) == "in time"

    async def calls_report_loss(self):
        assert await self.holder.write(self.key, "late") == "lost"
        assert await self.holder.read(self.key) == "lost"
        await self.rival_reads()

    async def read_ends_with_lease(self):
        assert await self.holder.read(self.key) == "lost"

    async def read_is_unavailable(self):
        assert await self.holder.read(self.key) == "unavailable"

    # Other clients.

    async def rival_acquires(self):
        self.rival = await self._acquire_as_rival()
        await self.companion_is_free()

    async def peer_acquires(self):
        """A rival that shares the holder's client or server, which has its own queue."""
        self.rival = self._start(self.adapter, kind=RIVALS.get(self.kind, self.kind))
        assert await self._granted(self.rival)

    async def companion_is_free(self):
        if self.kind == "set":
            await self._finish(await self._acquire_as_rival(name=self.wanted.companion))

    async def rival_releases(self):
        await self._finish(self.rival)

    async def rival_reads(self):
        assert await self.rival.read(self.key) == "in time"

    async def predecessor_writes(self):
        """It uses the library, so that no server refuses its delayed write before the store sees it."""
        self.predecessor = self._start(RustHolder, kind="writer" if self.kind == "reader" else self.kind)
        assert await self._granted(self.predecessor)
        assert await self.predecessor.write(self.key, "in time") == "written"
        await self._finish(self.predecessor)

    async def delayed_write_is_rejected(self):
        assert await self.predecessor.write(self.key, "late") == "lost"

    def _start(self, adapter, **changes):
        self.holders.append(adapter(self.deployment, replace(self.wanted, **changes)))
        return self.holders[-1]

    def _start_rival(self, **changes):
        return self._start(Rival, kind=RIVALS.get(self.kind, self.kind), ttl=TABLE["ttl"], **changes)

    async def _acquire_as_rival(self, **changes):
        while not await self._granted(rival := self._start_rival(**changes)):
            assert rival.outcome.result() in ("busy", "unavailable")
            await asyncio.sleep(5 * POLL)
        return rival

    async def _granted(self, holder):
        """The grant, or `None` if the holder ends without one. Checks the order of each lock's tokens."""
        while not holder.grant and not holder.outcome.done():
            await asyncio.sleep(POLL)
        if (grant := holder.grant) and grant.token is not None:
            if self.kind == "claim":
                assert grant.token == self.tokens.get(self.name, 0) + 1
            lock = self.name if self.kind == "claim" else grant.resource
            assert grant.token > self.tokens.get(lock, 0)
            self.tokens[lock] = grant.token
        return grant

    async def _refused(self, holder):
        assert not await self._granted(holder)
        assert holder.outcome.result() == "busy"

    async def _finish(self, holder):
        await holder.finish()
        assert await holder.outcome == "finished"

    async def _has_queued(self):
        """False while a waiter's trace is missing. Some hold a lock as they wait, and only Redis lists the others."""
        held = {"set": self.wanted.companion, "permit": f"{self.name}/permit-queue", "writer": self.name}
        if self.kind in held and not await self._is_held(held[self.kind]):
            return False
        listed = self.deployment.backend == "redis" and self.kind in ("lock", "set", "reader", "term")
        return not listed or (await self._status(self.name))["waiters"]

    async def _is_held(self, lock):
        return (await self._status(lock))["state"] == "held"

    async def _status(self, lock):
        return (await self.witness.call(f"GET /v1/locks/{quote(lock, '')}")).ok()
