"""Each mutation is reported as applied once, not applied, or unknown, and the report is true."""

import asyncio
import json
import pickle

import pytest
from proxy import response
from support import LIMIT, lose

import redfence
from redfence._sync import transport


def increment(count):
    return (count or 0) + 1


def refusal(status, code, headers=(), **fields):
    return lambda forward: response(status, json.dumps({"code": code, "detail": code, **fields}).encode(), headers)


@pytest.mark.parametrize("instead", [b"", response(502, b"gateway"), response(200, b'{"version": 9}')[:-3], b"?"])
def test_an_update_with_a_lost_response_is_applied_once(rf, flaky, proxy, key, instead):
    proxy.lose_response("PUT", lambda: rf.memory.update(key, increment), instead)
    assert flaky.memory.update(key, increment) == 1
    assert rf.memory.get(key) == 2


@pytest.mark.parametrize(
    "then",
    [
        refusal(412, "conflict", version=1031),
        refusal(412, "conflict", [("redfence-idempotency-ms", 0)], version=2),
        refusal(410, "lost"),
        refusal(401, "unauthorized"),
        refusal(502, "store"),
    ],
)
def test_a_refusal_that_proves_nothing_leaves_the_outcome_unknown(rf, flaky, proxy, key, then):
    proxy.lose_response("PUT")
    proxy.once("PUT", then)
    with pytest.raises(redfence.Unknown) as unknown:
        flaky.memory.update(key, increment)
    resend = pickle.loads(pickle.dumps(unknown.value)).idempotency_key
    assert rf.memory.update(key, increment, idempotency_key=resend) == 1
    assert rf.memory.write(key, 1, expected=0, idempotency_key=resend) == 1


def test_an_outage_after_a_lost_response_is_not_reported_as_unavailable(rf, flaky, proxy, key, monkeypatch):
    clock = [1.0]
    monkeypatch.setattr(transport, "now", lambda: clock[-1])
    monkeypatch.setattr(transport, "sleep", lambda _: clock.append(100.0))
    proxy.lose_response("PUT")
    proxy.once("PUT", refusal(503, "unavailable"))
    with pytest.raises(redfence.Unknown):
        flaky.memory.write(key, "applied")
    assert rf.memory.get(key) == "applied"


def test_an_update_whose_request_was_lost_recomputes_after_a_conflict(rf, flaky, proxy, key):
    proxy.once("PUT", lambda forward: rf.memory.write(key, 10) and b"")
    assert flaky.memory.update(key, increment) == 11


@pytest.mark.parametrize("asynchronous", [False, True])
def test_a_write_counts_although_the_lock_is_lost_before_its_response(rf, flaky, proxy, key, asynchronous):
    def lose_lock():
        [tenure] = flaky.transport.heartbeats.get().tenures
        lose(tenure.lease())

    proxy.lose_response("PUT", lose_lock)
    result = (flaky.asynchronous if asynchronous else flaky).memory.update(key, increment, lock=True)
    assert (asyncio.run(result) if asynchronous else result) == rf.memory.get(key) == 1


def test_budgets_and_tasks_count_once(flaky, proxy, key):
    for request in ("/reserve ", "/settle ", "POST /v1/tasks", "/claim ", "/complete "):
        proxy.lose_response(request)
    budget, tasks = flaky.budget(key), flaky.tasks(key)
    budget.open(10)
    assert budget.reserve(6).settle(2).available == 8
    assert tasks.add("only")
    tasks.claim("worker", LIMIT).complete()
    assert tasks.open_tasks() == 0


def test_a_key_of_the_caller_returns_the_first_result(rf, key):
    budget = rf.budget(f"{key}/budget")
    budget.open(10)
    for _ in range(2):
        assert rf.memory.write(key, "first", idempotency_key="k") == 1
        budget.reserve(3, idempotency_key="k")
    assert budget.account().reserved == 3
    for wrong in ("k", "", " k", "a\r\nb", "é"):
        with pytest.raises(redfence.Rejected, match="(?i)idempotency"):
            rf.memory.write(key, "second", idempotency_key=wrong)
    assert rf.memory.get(key) == "first"


@pytest.mark.parametrize("lock", [False, True])
def test_an_update_is_applied_once_for_each_key_of_the_caller(rf, key, lock):
    assert [rf.memory.update(key, increment, lock=lock, idempotency_key=name) for name in "aab"] == [1, 1, 2]
    assert rf.memory.update(key, lambda _: 1 / 0, lock=lock, idempotency_key="a") == 2
    with pytest.raises(redfence.Rejected, match="idempotency_key"):
        rf.memory.update(key, increment, lock=lock, idempotency_key="")
    assert rf.memory.read(key).version == 2


@pytest.mark.parametrize(("rival", "result"), [("same", 10), ("other", 11)])
def test_a_keyed_update_that_is_overtaken(rf, key, rival, result):
    def overtaken(count):
        rf.memory.update(key, lambda _: 10, idempotency_key=rival)
        return increment(count)

    assert rf.memory.update(key, overtaken, idempotency_key="same") == rf.memory.get(key) == result


def test_a_keyed_update_is_repeated_under_a_lock_of_its_own_after_a_refusal(flaky, proxy, key):
    proxy.once("PUT", refusal(412, "conflict", version=0))
    locked = []
    names = [key, f"{key}/redfence-retry"]
    proxy.once("PUT", lambda forward: locked.extend(map(flaky.locked, names)) or forward())
    assert (flaky.memory.update(key, increment, idempotency_key="k"), locked) == (1, [False, True])


def test_a_release_with_a_lost_response_is_not_a_lost_lock(rf, flaky, proxy, key):
    proxy.lose_response("DELETE")
    with flaky.lock(key, ttl=300) as lease:
        pass
    assert lease.lost_reason == "released"
    assert rf.acquire(key).held
