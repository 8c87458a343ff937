"""A starved update falls back on the locks of its keys, and no failure of those locks fails it."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from support import LIMIT, elsewhere, eventually, waiters
from test_held_keys import is_free
from test_updates import give_up, increment, leases, refusal, reserve, take_priority

import redfence
from redfence._runtime.threads import in_own_thread

WARNING = "has starved"


@pytest.fixture
def keys(key):
    """Not in sorted order."""
    return [f"{key}/b", f"{key}/a"]


@pytest.fixture
def setting(monkeypatch):
    def set_both(name, value):
        for flavor in ("_async", "_sync"):
            monkeypatch.setattr(f"redfence.{flavor}.{name}", value)

    set_both("turn.SHORT_TURN", 10 * LIMIT)
    return set_both


@pytest.fixture
def short_waits(setting, monkeypatch):
    """One wait for the priorities takes 0.1 s."""
    setting("turn.SERVER_WAIT", 0.1)
    for turn in (redfence._async.turn.AsyncTurn, redfence._sync.turn.Turn):
        headers = turn._headers
        monkeypatch.setattr(turn, "_headers", lambda self, wait=0.05, of=headers: of(self, min(wait, 0.05)))


def blocking(client, keys, change, **options):
    return client.memory.update_all(keys, change, **options)


def asynchronous(client, keys, change, **options):
    memory = client.asynchronous.memory
    return asyncio.run(memory.update_all(keys, lambda old: in_own_thread(partial(change, old)), **options))


@pytest.fixture(params=[blocking, asynchronous])
def update_all(request, setting):
    return request.param


class Runs:
    """Adds one to every key. Each of its runs first takes the next step, if there is one."""

    def __init__(self, *steps):
        self.steps = steps
        self.count = 0

    def __call__(self, old):
        self.count += 1
        if self.count <= len(self.steps):
            self.steps[self.count - 1]()
        return {key: increment(value) for key, value in old.items()} if isinstance(old, dict) else increment(old)


def overtake(client, key):
    return lambda: client.memory.write(key, client.memory.get(key, 0))


def locked(client, keys):
    return [client.locked(key) for key in keys]


def warnings(caplog):
    return [record.getMessage() for record in caplog.records if WARNING in record.getMessage()]


def expect_locks(client, keys, held):
    def check():
        assert locked(client, keys) == held

    return check


def test_two_refused_runs_lead_to_the_locks_for_one_attempt(rf, flaky, keys, update_all, caplog):
    def without_locks():
        assert locked(rf, keys) == [False, False]
        overtake(rf, keys[0])()

    def with_locks():
        assert locked(rf, keys) == [True, True]
        overtake(rf, keys[0])()

    change = Runs(without_locks, without_locks, with_locks, without_locks, expect_locks(rf, keys, [True, True]))
    assert update_all(flaky, keys, change) == dict.fromkeys(keys, 1)
    assert change.count == 5
    assert locked(rf, keys) == [False, False] and not leases(flaky) and not warnings(caplog)
    assert all(is_free(rf, key) for key in keys)


def test_an_update_of_one_key_without_a_lease_takes_no_lock(rf, key):
    def step():
        assert not rf.locked(key)
        overtake(rf, key)()

    assert rf.memory.update(key, Runs(*[step] * 4)) == 1


def test_it_queues_in_sorted_order_and_reserves_the_keys(rf, flaky, keys, update_all, short_waits):
    second, first = keys
    holder = rf.acquire(second)

    def check_reservations():
        for key in keys:
            with pytest.raises(redfence.Busy):
                rf.memory.update(key, increment, wait=0)

    change = Runs(lambda: (overtake(rf, second)(), reserve(holder, second)), check_reservations)
    with ThreadPoolExecutor(1) as pool:
        updated = pool.submit(update_all, flaky, keys, change)
        eventually(lambda: waiters(rf, second))
        assert rf.locked(first) and change.count == 1
        holder.release()
        assert updated.result(LIMIT) == dict.fromkeys(keys, 1)
    assert change.count == 2


def test_it_waits_for_the_priority_that_it_finds_and_for_no_later_one(rf, flaky, proxy, keys, short_waits, setting):
    setting("fallback.MAX_LOCK_WAIT", 0.3)
    refused = []

    def note_refusals(forward):
        answer = forward()
        if b'"reason":"priority"' in answer:
            refused.append(answer)
        if len(refused) == 30:
            refused.append(give_up(rf, keys[0]))
            assert take_priority(rf, keys[0], "later")
        return answer

    def last_run():
        assert len(refused) > 30

    proxy.otherwise = note_refusals
    change = Runs(lambda: (overtake(rf, keys[0])(), eventually(lambda: take_priority(rf, keys[0]))), last_run)
    assert flaky.memory.update_all(keys, change) == dict.fromkeys(keys, 1)


def test_it_waits_for_the_reservation_of_another_lock_and_for_no_later_one(rf, flaky, proxy, key, keys, short_waits):
    refusals = []

    def write_after_some_refusals(forward):
        answer = forward()
        if b'"contended"' in answer:
            refusals.append(answer)
            if len(refusals) == 20:
                rf.memory.write(keys[0], 5, lease=term)
                reserve(term, keys[0])
        return answer

    with rf.election(f"{key}/leader").campaign("me") as term:
        proxy.otherwise = write_after_some_refusals
        change = Runs(lambda: (overtake(rf, keys[1])(), reserve(term, keys[0])))
        assert flaky.memory.update_all(keys, change) == {keys[0]: 6, keys[1]: 1}
    assert change.count == 2


@pytest.mark.parametrize("lock", [False, True])
def test_a_leader_takes_the_lock_and_is_still_fenced_by_its_term(rf, flaky, key, lock, setting):
    with flaky.election(f"{key}/leader").campaign("me") as term:
        change = Runs(overtake(rf, key), overtake(rf, key), expect_locks(rf, [key], [True]))
        assert flaky.memory.update(key, change, lease=term, lock=lock) == 1

    lease = flaky.acquire(f"{key}/other")
    change = Runs(overtake(rf, key), overtake(rf, key), lambda: rf.transport.call("DELETE", f"/v1/leases/{lease.id}"))
    with pytest.raises(redfence.LeaseLost):
        flaky.memory.update(key, change, lease=lease, lock=lock)
    assert rf.memory.get(key) == 1 and not rf.locked(key)


@pytest.mark.parametrize("is_passed", [False, True])
def test_it_skips_a_lock_that_its_caller_holds(rf, flaky, keys, is_passed, setting, caplog):
    change = Runs(overtake(rf, keys[0]), overtake(rf, keys[0]), expect_locks(rf, keys, [True, True]))
    with flaky.lock(keys[1]) as lease:
        flaky.memory.update_all(keys, change, lease=lease if is_passed else None)
        assert locked(rf, keys) == [False, True]
    assert not warnings(caplog)


@pytest.mark.parametrize("limit", ["MAX_LOCK_WAIT", "wait"])
def test_after_a_miss_it_holds_no_lock_warns_once_and_asks_again(rf, flaky, keys, update_all, setting, caplog, limit):
    if limit == "MAX_LOCK_WAIT":
        setting("fallback.MAX_LOCK_WAIT", 0.2)
    holder = rf.acquire(keys[0])

    def without_locks():
        assert not rf.locked(keys[1])
        overtake(rf, keys[0])()

    steps = [*[without_locks] * 5, lambda: (without_locks(), holder.release()), expect_locks(rf, keys, [True, True])]
    change = Runs(*steps)
    assert update_all(flaky, keys, change, wait=0.5 if limit == "wait" else None) == dict.fromkeys(keys, 1)
    assert change.count == 7 and len(warnings(caplog)) == 1


@pytest.mark.parametrize(("status", "code"), [(403, "forbidden"), (503, "no_quorum")])
def test_a_client_that_cannot_lock_goes_on_at_once(rf, flaky, proxy, keys, update_all, caplog, status, code):
    proxy.once("POST /v1/leases", refusal(status, code))
    change = Runs(overtake(rf, keys[0]), overtake(rf, keys[0]), expect_locks(rf, keys, [False, False]))
    assert update_all(flaky, keys, change) == dict.fromkeys(keys, 1)
    assert len(warnings(caplog)) == 1


def test_a_function_that_waits_for_its_own_lock_frees_it_at_the_limit(rf, flaky, keys, update_all, setting, caplog):
    setting("turn.SHORT_TURN", 0.3)

    def wait_for_locks():
        with rf.lock_in_order(keys, wait=8):
            pass

    change = Runs(overtake(rf, keys[0]), overtake(rf, keys[0]), wait_for_locks)
    assert update_all(flaky, keys, change) == dict.fromkeys(keys, 1)
    assert change.count == 3 and len(warnings(caplog)) == 1


@pytest.mark.parametrize("request_line", ["GET /v1/memory", "POST /v1/transactions"])
@pytest.mark.parametrize(("status", "code"), [(410, "lost"), (409, "fenced"), (502, "store")])
def test_a_refused_lease_is_no_error(rf, flaky, proxy, keys, update_all, caplog, request_line, status, code):
    def refuse_next(forward):
        proxy.once(request_line, refusal(status, code))
        return forward()

    proxy.once("POST /v1/leases", refuse_next)
    change = Runs(overtake(rf, keys[0]), overtake(rf, keys[0]))
    assert update_all(flaky, keys, change) == dict.fromkeys(keys, 1)
    assert change.count == 3 and len(warnings(caplog)) == 1
    assert locked(rf, keys) == [False, False]


def test_a_lost_reply_under_the_locks_is_applied_once(rf, flaky, proxy, keys, update_all):
    def break_locks():
        for lease in leases(flaky):
            rf.transport.call("DELETE", f"/v1/leases/{lease.id}")

    def lose_reply():
        proxy.lose_response("POST /v1/transactions", meanwhile=break_locks)

    change = Runs(overtake(rf, keys[0]), overtake(rf, keys[0]), lose_reply)
    assert update_all(flaky, keys, change) == dict.fromkeys(keys, 1)
    assert change.count == 3


def test_the_loss_of_the_locks_does_not_end_the_resends_of_a_write(flaky, rf, proxy, keys, update_all):
    def end_leases():
        for lease in leases(flaky):
            lease._tenure.end("expired")

    def lose_replies():
        for _ in range(3):
            proxy.lose_response("POST /v1/transactions", meanwhile=end_leases)

    change = Runs(overtake(rf, keys[0]), overtake(rf, keys[0]), lose_replies)
    assert update_all(flaky, keys, change) == dict.fromkeys(keys, 1)


def test_a_write_after_the_limit_does_not_meet_its_own_reservations(flaky, rf, proxy, keys, update_all):
    written = threading.Event()

    def reach_limit():
        for request in ("DELETE /v1/turns", "DELETE /v1/leases"):
            proxy.once(request, hold_back)
        leases(flaky)[0]._tenure.end("max_hold")
        eventually(lambda: len(proxy.rules) == 1)

    def hold_back(forward):
        assert written.wait(LIMIT)
        return forward()

    change = Runs(overtake(rf, keys[0]), overtake(rf, keys[0]), reach_limit)
    try:
        assert update_all(flaky, keys, change, wait=0) == dict.fromkeys(keys, 1)
    finally:
        written.set()
    eventually(lambda: locked(rf, keys) == [False, False])


def test_an_error_of_the_function_is_raised_and_frees_the_keys(rf, flaky, keys, update_all, caplog):
    def fail():
        assert locked(rf, keys) == [True, True]
        raise redfence.LeaseLost("another call has failed")

    with pytest.raises(redfence.LeaseLost, match="another call"):
        update_all(flaky, keys, Runs(overtake(rf, keys[0]), overtake(rf, keys[0]), fail))
    assert locked(rf, keys) == [False, False] and all(is_free(rf, key) for key in keys)
    assert not warnings(caplog)


@pytest.mark.anyio
async def test_a_cancelled_wait_frees_the_earlier_locks(rf, arf, keys, setting):
    with rf.lock(keys[0]):
        change = Runs(overtake(rf, keys[0]), overtake(rf, keys[0]))
        updating = asyncio.create_task(arf.memory.update_all(keys, change))
        await in_own_thread(lambda: eventually(lambda: waiters(rf, keys[0])))
        updating.cancel()
        await asyncio.wait([updating])
        assert not leases(arf)
        eventually(lambda: not rf.locked(keys[1]))


def test_the_claim_is_sent_beside_the_lease_of_the_fallback(rf, flaky, key, keys, setting):
    queue = flaky.tasks(key)
    queue.add("task", b"")
    claim = queue.claim("worker")

    def end_claim():
        assert locked(rf, keys) == [True, True]
        rf.transport.call("POST", redfence._sync.transport.path("tasks", key, "complete"), json=body)

    body = {"task": claim.task, "number": claim.number}
    with pytest.raises(redfence.StaleClaim):
        flaky.memory.update_all(keys, Runs(overtake(rf, keys[0]), overtake(rf, keys[0]), end_claim), lease=claim)
    assert rf.memory.get(keys[1]) is None and locked(rf, keys) == [False, False]


def test_the_results_of_a_task_fall_back_too(rf, flaky, key, keys, setting):
    queue = flaky.tasks(key)
    queue.add("task", b"")
    change = Runs(overtake(rf, keys[0]), overtake(rf, keys[0]), expect_locks(rf, keys, [True, True]))
    queue.claim("worker").complete({f"{key}/result": "done"}, updates={keys[0]: change, keys[1]: increment})
    assert [rf.memory.get(name) for name in [*keys, f"{key}/result"]] == [1, 1, "done"]
    assert change.count == 3 and locked(rf, keys) == [False, False]


def test_within_a_locked_update_of_one_of_its_keys_it_is_refused(rf, flaky, keys, short_waits):
    def outer(_):
        return flaky.memory.update_all(keys, Runs(overtake(rf, keys[1])))

    with pytest.raises(redfence.Rejected, match="would wait for itself"):
        flaky.memory.update(keys[0], outer, lock=True)


def test_after_a_miss_it_queues_for_all_busy_locks_at_once(rf, keys, update_all, setting):
    setting("fallback.MAX_LOCK_WAIT", 1)
    held = [rf.acquire(key) for key in keys]

    def overtaken_until_released(old):
        if held[0].held:
            elsewhere(rf.memory.write, keys[0], 0, lease=())
        return dict.fromkeys(old, 1)

    with ThreadPoolExecutor(1) as pool:
        updating = pool.submit(update_all, rf, keys, overtaken_until_released)
        try:
            eventually(lambda: all(waiters(rf, key) for key in keys))
        finally:
            for lease in held:
                lease.release()
        assert updating.result(LIMIT) == dict.fromkeys(keys, 1)
