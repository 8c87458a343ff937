"""Results that are written with the completion, waits in the server, and backoffs."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from proxy import response
from support import LIMIT, done, entered

import redfence

HOUR = 3600


@pytest.fixture
def tasks(rf, key):
    tasks = rf.tasks(key)
    tasks.add("t")
    return tasks


def expire(claim):
    """Ends the claim by the client's clock, as a pause would."""
    claim._tenure.end("expired")


@pytest.mark.anyio
async def test_results_are_written_once_through_a_conflict_and_a_lost_response(either, proxy, rf, tasks, key):
    def append(old):
        if old is None:
            rf.memory.write(key, ["other"])
        else:
            proxy.lose_response("/results")
        return [*(old or []), "t"]

    async with entered(await done(either.tasks(key).claim("w"))) as claim:
        await done(claim.complete({f"{key}/raw": b"\xff"}, updates={key: append}))
    raw = rf.memory.raw.read(f"{key}/raw")
    assert (rf.memory.get(key), raw.value, raw.version, tasks.open_tasks()) == (["other", "t"], b"\xff", 1, 0)


def test_refused_results_write_and_complete_nothing(rf, tasks, key):
    slow = tasks.claim("slow", 0)
    for results, error in [({key: 1, "": 2}, redfence.Rejected), ("text", TypeError), ({key: {1}}, TypeError)]:
        with tasks.claim("w") as claim, pytest.raises(error):
            claim.complete(results)
    with pytest.raises(redfence.StaleClaim):
        slow.complete({key: 1})
    assert (rf.memory.read(key).version, tasks.open_tasks()) == (0, 1)


def test_the_store_decides_about_the_completion_as_about_the_write(rf, tasks, key):
    with tasks.claim("w", HOUR) as claim:
        expire(claim)
        rf.memory.update(key, lambda old: (old or 0) + 1, lease=claim)
    assert (rf.memory.get(key), tasks.open_tasks()) == (1, 0)


def test_work_that_stops_because_of_a_loss_completes_nothing(tasks):
    with pytest.raises(redfence.ClaimLost), tasks.claim("w", HOUR) as claim:
        while claim.held:
            expire(claim)
    assert tasks.open_tasks() == 1


def test_work_that_catches_a_loss_in_an_outage_completes_nothing(flaky, proxy, tasks, key):
    with pytest.raises(redfence.ClaimLost), flaky.tasks(key).claim("w", HOUR) as claim, suppress(redfence.ClaimLost):
        expire(claim)
        proxy.once("POST /v1/leases", lambda _: response(503, b""))
        flaky.memory.update(key, lambda _: 1, lock=True, lease=claim)
    assert tasks.open_tasks() == 1


def test_a_failure_backs_off_but_a_draining_loop_finishes(tasks):
    while claim := tasks.claim("w"):
        with suppress(ConnectionError), claim:
            if claim.number < 9:
                raise ConnectionError
        if claim.number == 8:
            assert tasks.claim("w", wait=0.05, respect_backoff=True) is None
    assert tasks.open_tasks() == 0


def test_more_waiters_than_connections_each_get_a_task(rf, key):
    with ThreadPoolExecutor(40) as pool:
        claims = pool.map(lambda _: rf.tasks(key).claim("w", HOUR, wait=LIMIT), range(40))
        for number in range(40):
            rf.tasks(key).add(str(number))
        assert len({claim.task for claim in claims}) == 40


def test_a_worker_waits_for_the_budget_within_one_attempt(rf, flaky, proxy, tasks, key):
    budget = flaky.budget(key)
    budget.open(0)
    with pytest.raises(redfence.Exceeded):
        budget.reserve(5, wait=0.05)
    proxy.lose_response("/reserve", meanwhile=lambda: rf.budget(key).open(5))
    with tasks.claim("w", HOUR) as claim, budget.reserve(5, wait=None):
        assert claim.number == 1
    assert (budget.account().spent, tasks.open_tasks()) == (5, 0)


def test_an_empty_claim_writes_nothing(tmp_path):
    with redfence.shared(directory=tmp_path) as rf:
        rf.memory.write("first", 1)
        before = (tmp_path / "memory.sqlite-wal").read_bytes()
        assert [rf.tasks("q").claim("w", wait=wait) for wait in (0, 0.3)] == [None, None]
        assert (tmp_path / "memory.sqlite-wal").read_bytes() == before


@pytest.mark.anyio
async def test_results_under_a_lease_are_refused_after_an_update(either, rf, tasks, key):
    claim = await done(either.tasks(key).claim("w", HOUR))
    async with entered(either.lock(key)) as lease:
        await done(either.memory.read(key, lease=lease))
        rf.memory.write(key, ["other"], expected=0)
        with pytest.raises(redfence.Fenced, match=r"has changed.*memory\.update") as refused:
            await done(claim.complete({key: ["t"]}, lease=lease))
    assert (refused.value.reason, rf.memory.get(key), tasks.open_tasks()) == ("changed", ["other"], 1)
    async with entered(either.lock(key)) as lease:
        await done(claim.complete(updates={key: lambda old: [*old, "t"]}, lease=(lease, claim)))
    assert (rf.memory.get(key), tasks.open_tasks()) == (["other", "t"], 0)


def test_a_block_gives_its_task_back_after_results_under_an_ended_lease(rf, tasks, key):
    with rf.lock(key) as lease:
        pass
    with pytest.raises(redfence.LeaseLost) as lost, tasks.claim("w", HOUR) as claim:
        claim.complete({key: 1}, lease=lease)
    assert not isinstance(lost.value, redfence.StaleClaim)
    assert (rf.memory.read(key).version, tasks.claim("next").number) == (0, 2)


def test_results_under_a_lease_are_confirmed_after_a_lost_response(flaky, proxy, rf, tasks, key):
    claim = flaky.tasks(key).claim("w", HOUR)
    with flaky.lock(key) as lease:
        proxy.lose_response("/results")
        claim.complete({key: 1}, lease=lease)
    assert (rf.memory.read(key).version, tasks.open_tasks()) == (1, 0)


def test_updates_are_repeated_with_the_key_of_their_unknown(flaky, proxy, rf, tasks, key, monkeypatch):
    monkeypatch.setattr("redfence._sync.transport.RETRY_FOR", 0)
    claim = flaky.tasks(key).claim("w")
    updates = {key: lambda n: (n or 0) + 1}
    with pytest.raises(redfence.Rejected):
        claim.complete(updates=updates, idempotency_key="new")
    proxy.lose_response("/results")
    with pytest.raises(redfence.Unknown) as doubt:
        claim.complete(updates=updates)
    claim.complete(updates=updates, idempotency_key=doubt.value.idempotency_key)
    assert (rf.memory.get(key), tasks.open_tasks()) == (1, 0)
