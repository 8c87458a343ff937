"""Waiting for conditions, and faults that several test files inject."""

import inspect
import math
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager
from urllib.parse import quote

import redfence
from redfence._leases.collector import collector

# Only bounds a test that would otherwise hang.
LIMIT = 60


def eventually(condition):
    until = time.monotonic() + LIMIT
    while not (result := condition()):
        assert time.monotonic() < until, "the condition never became true"
        time.sleep(0.02)
    return result


def elsewhere(call, *arguments, **options):
    """Makes the call as another writer: in a thread that inherits no lease."""
    with ThreadPoolExecutor(1) as helper:
        return helper.submit(call, *arguments, **options).result()


async def done(result):
    """The result of a call of either client."""
    return await result if inspect.isawaitable(result) else result


@asynccontextmanager
async def entered(scope):
    """The block of a context manager of either client."""
    async with AsyncExitStack() as stack:
        yield stack.enter_context(scope) if hasattr(scope, "__enter__") else await stack.enter_async_context(scope)


def waiters(client: redfence.Client | redfence.AsyncClient, resource: str) -> list[str]:
    """The labels of those who wait for a lock at the server, in order."""
    lock = client.blocking.transport.call("GET", f"/v1/locks/{quote(resource, '')}").json()
    return [waiter["label"] for waiter in lock["waiters"]]


def hasten(lease):
    """Makes the next heartbeat due now, so that a test can use a long TTL."""
    # While a heartbeat is in flight, the next is not scheduled.
    if lease._tenure.due != math.inf:
        lease._tenure.due = 0
        lease._heartbeats.watch(lease._tenure)


def renewed(lease):
    """Waits until the heartbeat thread has extended the lease."""
    before = lease._tenure.deadline.until
    eventually(lambda: lease.check() or lease._tenure.deadline.until > before or hasten(lease))


def lose(lease):
    """Ends a lease at the server, and waits until its holder's heartbeat has noticed."""
    lease._client.blocking.transport.call("DELETE", f"/v1/leases/{lease.id}")
    eventually(lambda: not lease.held or hasten(lease))


def collected(lease):
    """Waits until a heartbeat has ended an unreachable generator's lease, without the rate limit on collections."""

    def ended():
        collector.get()._earliest = 0
        return lease.lost_reason or hasten(lease)

    return eventually(ended)
