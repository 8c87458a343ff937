"""A lease that was valid when its release began is not reported as lost because it has expired on the way."""

import pytest
from support import done, entered, eventually

import redfence

pytestmark = pytest.mark.anyio

TTL = 2
SCOPES = {
    "lock": lambda client, key: client.lock(key, ttl=TTL),
    "permit": lambda client, key: client.semaphore(key, 2, ttl=TTL),
    "write": lambda client, key: client.write_lock(key, ttl=TTL),
    "several": lambda client, key: client.lock_in_order([key, f"{key}/other"], ttl=TTL),
}


def delay_until_expired(rf, proxy, leases):
    """Holds the next release back until every lock is free, and drops the heartbeats meanwhile."""

    def late(forward):
        for lease in leases:
            lease.renew = False
        eventually(lambda: not any(rf.locked(lease.resource) for lease in leases))
        return forward()

    proxy.once("DELETE /v1/leases", late)


@pytest.mark.parametrize("kind", SCOPES)
async def test_a_block_ends_normally(rf, either, proxy, key, kind):
    async with entered(SCOPES[kind](either, key)) as held:
        leases = list(held.values()) if kind == "several" else [held]
        delay_until_expired(rf, proxy, leases)
    assert {lease.lost_reason for lease in leases} == {"released"}


async def test_the_outcome_is_unknown(rf, either, proxy, key):
    lease = await done(either.acquire(key, ttl=TTL))
    delay_until_expired(rf, proxy, [lease])
    assert await done(lease.release()) == "unknown"


async def test_a_lease_that_had_expired_before_is_not_held(rf, either, key):
    lease = await done(either.acquire(key, ttl=TTL, renew=False))
    eventually(lambda: not rf.locked(key))
    assert await done(lease.release()) == "not_held"


@pytest.mark.parametrize("name", ["a", "b"])
async def test_a_loss_that_is_reported_before_the_deadline_ends_a_block_of_several_locks(rf, either, key, name):
    names = [f"{key}/a", f"{key}/b"]
    with pytest.raises(redfence.LeaseLost, match="not_held"):
        async with entered(either.lock_in_order(names, ttl=300)) as leases:
            rf.transport.call("DELETE", f"/v1/leases/{leases[f'{key}/{name}'].id}")
    assert not any(rf.locked(name) for name in names)
