"""Elections outlast an outage, and the retries of a call end with its lease."""

import asyncio
import json
import pickle

import pytest
from proxy import response
from support import LIMIT, done, entered

import redfence
from redfence import ClaimLost, LeaseLost, NoQuorum, Rejected, Unavailable, Unknown, Unsupported

pytestmark = pytest.mark.anyio


def problem(code, status=503):
    return response(status, json.dumps({"code": code, "detail": code}).encode())


NO_QUORUM, UNAVAILABLE, SILENCE = problem("no_quorum"), problem("unavailable"), b""
outages = pytest.mark.parametrize("answer", [NO_QUORUM, UNAVAILABLE, SILENCE], ids=["nodes", "store", "server"])


def expiring(lease, answer):
    """A proxy's action during which the lease expires. The server keeps it, so a further attempt would succeed."""

    def action(forward):
        lease._tenure.deadline.until = 0
        return answer

    return action


def claim(client, key):
    client.blocking.tasks(key).add("task")
    return client.tasks(key).claim("worker", 300)


LEASES = {
    "lock": lambda client, key: client.acquire(key, ttl=300),
    "permit": lambda client, key: client.semaphore(key, 2, ttl=300).acquire(),
    "reader": lambda client, key: client.read_lock(key, ttl=300).acquire(),
    "writer": lambda client, key: client.write_lock(key, ttl=300).acquire(),
    "term": lambda client, key: client.election(key, ttl=300).campaign().acquire(),
    "claim": claim,
}

# The request that fails, and the call that sends it.
CALLS = {
    "read": ("GET", lambda memory, key, lease: memory.read(key, lease=lease)),
    "write": ("PUT", lambda memory, key, lease: memory.write(key, 1, lease=lease)),
    "remove": ("DELETE", lambda memory, key, lease: memory.remove(key, lease=lease)),
    "update": ("GET", lambda memory, key, lease: memory.update(key, str, lease=lease)),
    "keyed": ("DELETE", lambda memory, key, lease: memory.update(key, str, lease=lease, idempotency_key="k")),
    "locked": ("POST", lambda memory, key, lease: memory.update(key, str, lease=lease, lock=True)),
    "fill": ("PUT", lambda memory, key, lease: memory.get_or_fill(key, str, lease=lease)),
    "extend": ("POST", lambda memory, key, lease: lease.extend()),
}


@pytest.mark.parametrize(
    ("kind", "call", "answer", "failure"),
    [
        *((kind, "write", NO_QUORUM, NoQuorum) for kind in LEASES),
        *(("lock", call, UNAVAILABLE, Unavailable) for call in CALLS if call != "locked"),
        ("lock", "keyed", SILENCE, Unavailable),
        ("lock", "extend", SILENCE, Unknown),
        ("claim", "read", SILENCE, Unavailable),
        ("claim", "locked", SILENCE, Unknown),
    ],
    ids=lambda value: str(bool(value)) if isinstance(value, bytes) else None,
)
async def test_retries_end_with_the_lease(either, proxy, key, kind, call, answer, failure):
    lease, (request, send) = await done(LEASES[kind](either, key)), CALLS[call]
    proxy.once(request, lambda forward: answer)
    proxy.once(request, expiring(lease, answer))
    with pytest.raises(ClaimLost if kind == "claim" else LeaseLost) as raised:
        await done(send(either.memory, key, lease))
    error = pickle.loads(pickle.dumps(raised.value))
    assert isinstance(error, failure) and error.reason == "expired"


async def test_retries_end_with_any_lease_of_a_set(either, flaky, proxy, key):
    with pytest.raises(LeaseLost) as raised:
        async with entered(either.lock_in_order([key, f"{key}/b"], ttl=300)) as leases:
            proxy.once("PUT", expiring(leases[f"{key}/b"], NO_QUORUM))
            await done(either.memory.write(key, 1, lease=leases[key]))
    assert raised.value.reason == "expired" and flaky.memory.get(key) is None


@outages
async def test_a_write_in_doubt_stays_unknown(either, proxy, key, answer):
    lease = await done(either.acquire(key, ttl=300))
    proxy.lose_response("PUT", lambda: expiring(lease, SILENCE)(None))
    proxy.once("PUT", lambda forward: answer)
    with pytest.raises(Unknown, match=r"is lost \(expired\)") as raised:
        await done(either.memory.write(key, 1, lease=lease, idempotency_key="k"))
    assert not isinstance(raised.value, LeaseLost) and raised.value.idempotency_key == "k"


async def test_an_expired_claim_is_still_completed(either, proxy, key):
    claimed = await done(claim(either, key))
    proxy.once("/complete", expiring(claimed, UNAVAILABLE))
    await done(claimed.complete())
    assert await done(either.tasks(key).open_tasks()) == 0


@pytest.mark.parametrize("failure", [NoQuorum, Unavailable, Unknown])
@pytest.mark.parametrize("ends", ["before", "after"])
async def test_lead_campaigns_again_if_the_term_ends_around_a_failure(either, proxy, key, failure, ends):
    tokens = []

    def work(term):
        tokens.append(term.token)
        if len(tokens) > 1:
            return "finished"
        if ends == "before":
            term._tenure.deadline.until = 0
        else:
            proxy.once("/heartbeat", expiring(term, NO_QUORUM))
        raise failure("an outage")

    assert await done(either.election(key, ttl=300).lead(work)) == "finished"
    assert tokens[0] < tokens[1]


@pytest.mark.parametrize(("failure", "lost"), [(Unavailable, False), (Rejected, True), (ValueError, True)])
async def test_other_failures_end_lead(either, key, failure, lost):
    failures = [failure("of the work")]

    def work(term):
        if lost:
            term._tenure.deadline.until = 0
        raise failures.pop()

    with pytest.raises(failure, match="of the work"):
        await done(either.election(key, ttl=300).lead(work))


def lead(election):
    return election.lead(lambda term: None)


def watch(election):
    changes = election.watch()
    return next(changes) if hasattr(changes, "__next__") else anext(changes)


@outages
@pytest.mark.parametrize("start", [lead, watch])
async def test_a_start_during_an_outage_waits(either, proxy, key, monkeypatch, start, answer):
    for form in ("_sync", "_async"):
        monkeypatch.setattr(f"redfence.{form}.transport.RETRY_FOR", 0)
        monkeypatch.setattr(f"redfence.{form}.election.WATCH_PAUSE", 0)
    for _ in range(3):
        proxy.once("HTTP", lambda forward: answer)
    assert await done(start(either.election(key, ttl=300))) is None


@pytest.mark.parametrize("start", [lead, watch])
@pytest.mark.parametrize(
    ("answer", "failure"),
    [(problem("unauthorized", 401), Rejected), (response(301, b""), Rejected), (response(200, b"<html>"), Unsupported)],
    ids=["token", "redirect", "website"],
)
async def test_a_permanent_error_ends_the_wait(either, proxy, key, start, answer, failure):
    proxy.otherwise = lambda forward: answer
    with pytest.raises(failure):
        await done(start(either.election(key)))


@pytest.mark.parametrize("start", [lead, watch])
async def test_a_wait_for_a_server_is_logged_and_can_be_cancelled(tmp_path, caplog, start):
    async with redfence.AsyncClient(f"unix:{tmp_path}/s") as client:
        waiting = asyncio.ensure_future(start(client.election("e")))
        while "cannot be reached" not in caplog.text and not waiting.done():
            await asyncio.sleep(0.01)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting


async def test_a_wrong_password_for_the_nodes_ends_a_new_watch(nodes, tmp_path, monkeypatch):
    monkeypatch.setattr("redfence._async.transport.RETRY_FOR", 0)
    server = redfence.Server(nodes=nodes.replace("//", "//nobody:wrong@"), store=f"sqlite:{tmp_path}/memory")
    async with redfence.AsyncClient(server=server) as client:
        with pytest.raises(NoQuorum):
            await asyncio.wait_for(watch(client.election("e")), LIMIT)
