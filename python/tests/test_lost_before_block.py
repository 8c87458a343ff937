"""No block starts with a lease that is known to be lost."""

import asyncio
import json
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from proxy import Proxy, response
from support import LIMIT, eventually, waiters

import redfence

both_clients = pytest.mark.parametrize("asynchronous", [False, True], ids=["blocking", "async"])


def block_runs(client: redfence.Client, asynchronous: bool, scope: Callable[[Any], Any]) -> bool:
    """Enters `scope`, which must raise `LeaseLost`."""
    ran = []

    async def enter() -> None:
        async with scope(client.asynchronous):
            ran.append(True)

    with pytest.raises(redfence.LeaseLost):
        if asynchronous:
            asyncio.run(enter())
        else:
            with scope(client):
                ran.append(True)
    return bool(ran)


@both_clients
def test_an_earlier_lock_is_lost_during_the_wait_for_a_later_one(
    rf: redfence.Client, nodes: str, key: str, asynchronous: bool
) -> None:
    names = lost, kept, awaited = [f"{key}/{name}" for name in "abc"]
    with ThreadPoolExecutor(1) as thread:
        with rf.lock(awaited, ttl=300):
            ran = thread.submit(block_runs, rf, asynchronous, lambda client: client.lock_in_order(names, ttl=9))
            eventually(lambda: waiters(rf, awaited))
            command = [redfence.server.binary(), "break", lost, "--nodes", nodes, "--reason=test", "--yes"]
            subprocess.run(command, check=True)
            assert not ran.result(LIMIT)
    with rf.lock_in_order([kept, awaited]) as leases:
        assert all(lease.held for lease in leases.values())


def without_validity(forward: Callable[[], bytes]) -> bytes:
    """The grant as a client finds it if the response took longer than the TTL."""
    grant = json.loads(forward().partition(b"\r\n\r\n")[2])
    return response(200, json.dumps({**grant, "elapsed_ms": 0, "validity_ms": 0}).encode())


@both_clients
@pytest.mark.parametrize("kind", ["lock", "semaphore", "lock_in_order", "resume"])
def test_a_lease_has_expired_when_its_response_arrives(
    rf: redfence.Client, flaky: redfence.Client, proxy: Proxy, key: str, asynchronous: bool, kind: str
) -> None:
    if kind == "resume":
        arguments = [rf.acquire(key, ttl=300).detach()]
    else:
        arguments = {"lock": [key], "semaphore": [key, 2], "lock_in_order": [[key]]}[kind]
    proxy.once("POST /v1/leases", without_validity)
    assert not block_runs(flaky, asynchronous, lambda client: getattr(client, kind)(*arguments))
