"""Three processes, each with its own server, run the guide's transfer beside updates of single keys.

They work in rounds. In each, a fault meets the commit of one process, and lasts until that call has failed. The amounts
are random, so that a lost transfer and a repeated one do not cancel out.
"""

import asyncio
import json
import os
import random
import sys
from collections import Counter
from contextlib import closing, suppress
from pathlib import Path

import pytest
from channels import Api, Program
from deployment import LIMIT, deploy

ACCOUNTS = ["alice", "bob", "carol"]
OPENING_BALANCE = 10**15

# Each is a method of `Bank`.
OF_SERVERS = ["killed_after_commit", "killed_during_commit", "with_a_late_request", "without_a_quorum"]
OF_STORE = ["without_the_store", "without_store_replies"]
FAULTS = {"sqlite": OF_SERVERS, "redis": OF_SERVERS + OF_STORE, "postgres": OF_SERVERS + OF_STORE}


@pytest.fixture(autouse=True)
def import_path(monkeypatch):
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(sys.path))


@pytest.mark.parametrize("store", FAULTS)
def test_transfers_are_applied_once_through_kills_and_partitions(store):
    # A fault of the store lasts for its timeout, and a killed holder stops its account for 10 s, so both are left out.
    asyncio.run(check(store, rounds=len(OF_SERVERS), per_round=8, locked_share=0))


@pytest.mark.long
@pytest.mark.parametrize("store", FAULTS)
def test_three_processes_make_1000_transfers_each(store):
    totals = asyncio.run(check(store, rounds=20, per_round=50, locked_share=0.1))
    assert totals["conflicts"] > 0


async def check(store, rounds, per_round, locked_share):
    async with deploy("redis", store=store) as deployment:
        bank = Bank(deployment, per_round, locked_share)
        await bank.open()
        for number in range(rounds):
            fault = FAULTS[store][number % len(FAULTS[store])]
            await asyncio.wait_for(bank.round(getattr(bank, fault)), LIMIT)
            assert await bank.stored() == (bank.balances, bank.versions), f"round {number}: {fault}"
        balances, _ = await bank.stored()
    assert sum(balances.values()) == len(ACCOUNTS) * OPENING_BALANCE + bank.deposited
    assert [teller.totals["acknowledged"] for teller in bank.tellers] == [rounds * per_round] * 3
    totals = sum((teller.totals for teller in bank.tellers), Counter())
    print(f"{store}: {totals}")
    assert totals["Unknown"] > 0 and totals["found_applied"] > 0
    return totals


class Teller:
    """A process of transfer_client.py, its server, and the network between them."""

    def __init__(self, deployment):
        self.deployment = deployment
        self.api = Api(deployment.rig.port())
        self.failed = asyncio.Event()
        self.totals = Counter()
        self.is_cut = False
        self._trap = None

    async def start(self):
        stack = self.deployment.stack
        await self.deployment.serve(self.api)
        relay = Api(self.deployment.rig.port())
        stack.callback((await asyncio.start_server(self._relay, "127.0.0.1", relay.port)).close)
        starting = Program.start(sys.executable, Path(__file__).with_name("transfer_client.py"), relay.url)
        self.program = await stack.enter_async_context(starting)
        # After a failure it may be retrying, and would never see the end of its input.
        stack.callback(self.program.kill)

    async def work(self, **orders):
        self.totals = Counter(await self.program.call("work", lambda _: self.failed.set(), **orders))

    async def intercept(self, text=b'"set"'):
        """Holds back the next message with this text, by default a commit. Returns it, its sender and its receiver."""
        self._trap = (text, asyncio.Future())
        intercepted = await self._trap[1]
        self.failed.clear()
        return intercepted

    async def kill_server(self):
        """Starts another once a call has failed."""
        server = self.deployment.servers[self.api.port]
        server.kill()
        await asyncio.to_thread(server.wait)
        await self.failed.wait()
        await self.deployment.serve(self.api)

    async def _relay(self, requests, client):
        with closing(client), suppress(OSError, asyncio.CancelledError):
            responses, server = await asyncio.open_connection("127.0.0.1", self.api.port)
            await asyncio.gather(self._copy(requests, client, server), self._copy(responses, server, client))

    async def _copy(self, messages, sender, receiver):
        with closing(receiver), suppress(OSError):
            while (data := await messages.read(1 << 16)) and not self.is_cut:
                if self._trap and self._trap[0] in data:
                    self._trap[1].set_result((data, sender, receiver))
                    self._trap = None
                else:
                    receiver.write(data)


class Bank:
    """The tellers, and what the accounts must hold once every order has been applied once."""

    def __init__(self, deployment, per_round, locked_share):
        self.deployment = deployment
        self.per_round = per_round
        self.locked_share = locked_share
        self.tellers = [Teller(deployment) for _ in range(3)]
        self.balances = dict.fromkeys(ACCOUNTS, OPENING_BALANCE)
        self.versions = dict.fromkeys(ACCOUNTS, 1)
        self.deposited = 0
        self.random = random.Random(1)

    async def open(self):
        for account in ACCOUNTS:
            (await self.deployment.witness.call(f"PUT /v1/memory/{account}", OPENING_BALANCE)).ok()
        for teller in self.tellers:
            await teller.start()

    async def stored(self):
        entries = {key: (await self.deployment.witness.call(f"GET /v1/entries/{key}")).ok() for key in ACCOUNTS}
        balances = {key: json.loads(entry["value"]) for key, entry in entries.items()}
        return balances, {key: entry["version"] for key, entry in entries.items()}

    async def round(self, fault):
        async with asyncio.TaskGroup() as group:
            group.create_task(fault(self.random.choice(self.tellers)))
            for teller in self.tellers:
                transfers = [self._transfer() for _ in range(self.per_round)]
                deposits = [self._deposit() for _ in range(self.per_round // 2)]
                group.create_task(teller.work(transfers=transfers, deposits=deposits))

    async def killed_after_commit(self, teller):
        await teller.intercept(b'"versions"')
        await teller.kill_server()

    async def killed_during_commit(self, teller):
        request, _, server = await teller.intercept()
        server.write(request)
        await teller.kill_server()

    async def with_a_late_request(self, teller):
        """The client is cut off from its server. Its commit arrives afterwards, and races with the retry."""
        request, client, _ = await teller.intercept()
        teller.is_cut = True
        client.close()
        await teller.failed.wait()
        teller.is_cut = False
        responses, server = await asyncio.open_connection("127.0.0.1", teller.api.port)
        with closing(server):
            server.write(request)
            assert (await responses.readline()).split()[1] in (b"200", b"409", b"412", b"422")

    async def without_a_quorum(self, teller):
        """A transfer needs no lock, so this partition lasts until one has succeeded."""
        request, _, server = await teller.intercept()
        await self.deployment.cut_nodes(0, 1)
        server.write(request)
        response, _, client = await teller.intercept(b'"versions"')
        client.write(response)
        await self.deployment.end_outage()

    async def without_the_store(self, teller):
        request, _, server = await teller.intercept()
        await self.deployment.cut_store()
        server.write(request)
        await teller.failed.wait()
        await self.deployment.end_outage()

    async def without_store_replies(self, teller):
        request, _, server = await teller.intercept()
        await self.deployment.drop_store_replies()
        server.write(request)
        await teller.failed.wait()
        await self.deployment.cut_store()
        await self.deployment.end_outage()

    def _transfer(self):
        source, target = self.random.sample(ACCOUNTS, 2)
        amount = self.random.randrange(1, 10**9)
        self._book(source, -amount)
        self._book(target, amount)
        return source, target, amount

    def _deposit(self):
        account = self.random.choice(ACCOUNTS)
        amount = self.random.randrange(1, 10**9)
        self._book(account, amount)
        self.deposited += amount
        return account, amount, self.random.random() < self.locked_share

    def _book(self, account, amount):
        self.balances[account] += amount
        self.versions[account] += 1
