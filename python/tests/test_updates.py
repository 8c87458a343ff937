"""Contended updates: how often the function runs, and that the optional lock never decides an outcome."""

import asyncio
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from unittest import mock

import pytest
from proxy import response
from support import LIMIT, eventually, lose, waiters

import redfence
from redfence import _turns
from redfence._async import contention as async_contention
from redfence._sync import contention
from redfence._threads import in_own_thread


def increment(count):
    return (count or 0) + 1


def refusal(status, code, **fields):
    return lambda forward: response(status, json.dumps({"code": code, "detail": code, **fields}).encode())


def leases(client):
    return [tenure._lease() for tenure in client.transport.heartbeats.get().tenures.copy()]


def queued(client, key):
    queue = client.transport.turns.get()._queues.get(key)
    return len(queue.turns) if queue else 0


def reserve(lease, key):
    """Reserves a key as a locked update does."""
    with pytest.raises(ZeroDivisionError):
        lease._client.memory.update(key, lambda _: 1 / 0, lease=lease)


def blocking(client, key, change, **options):
    return client.memory.update(key, change, **options)


def asynchronous(client, key, change, **options):
    memory = client.asynchronous.memory
    return asyncio.run(memory.update(key, lambda old: in_own_thread(partial(change, old)), **options))


@pytest.fixture(params=[blocking, asynchronous])
def update(request):
    return request.param


@pytest.fixture
def endless_turns(monkeypatch):
    monkeypatch.setattr(_turns, "LONGEST_TURN", 10 * LIMIT)


class Overtaken:
    """An increment that another writer overtakes in its first runs. Later runs call `then`."""

    def __init__(self, rival, key, times=3, then=lambda: None):
        self.rival, self.key, self.times, self.then, self.runs = rival, key, times, then, 0

    def __call__(self, count):
        self.runs += 1
        if self.runs <= self.times:
            self.rival.memory.write(self.key, increment(count))
        else:
            self.then()
        return increment(count)


def test_a_key_is_locked_after_three_conflicts_until_it_is_calm(rf, key, update):
    locked = []
    assert update(rf, key, Overtaken(rf, key, 2, lambda: locked.append(len(leases(rf))))) == 3
    assert update(rf, key, Overtaken(rf, key, 3, lambda: locked.append(len(leases(rf))))) == 7
    assert locked == [0, 1]
    assert [update(rf, key, lambda _: len(leases(rf))) for _ in range(17)] == [1] * 16 + [0]


def test_a_slow_function_beside_a_quick_writer_is_written(rf, flaky, key, update):
    runs = []

    def slow(count):
        runs.append(count)
        assert len(runs) <= 4
        try:
            with ThreadPoolExecutor(1) as writer:
                writer.submit(flaky.memory.update, key, increment, wait=0).result()
        except redfence.Busy:
            return "slow"

    assert update(rf, key, slow) == rf.memory.get(key) == "slow"


def test_many_clients_run_a_function_at_most_four_times(rf, key, update):
    def work(_):
        with redfence.Client(rf.url) as client:
            changes = [Overtaken(rf, key, 0, lambda: rf.memory.get(key)) for _ in range(3)]
            for change in changes:
                update(client, key, change)
            return max(change.runs for change in changes)

    with ThreadPoolExecutor(12) as pool:
        assert max(pool.map(work, range(12))) <= 4
    assert rf.memory.get(key) == 36


def test_threads_and_tasks_of_one_client_take_turns(rf, key, endless_turns):
    change = Overtaken(rf, key, 0)
    with ThreadPoolExecutor(30) as pool:
        list(pool.map(lambda update: update(rf, key, change), [blocking, asynchronous] * 30))
    assert (rf.memory.get(key), change.runs, queued(rf, key)) == (60, 60, 0)


def test_functions_can_wait_for_each_other(rf, key, update):
    barrier = threading.Barrier(3)

    def change(count):
        if count is None:
            barrier.wait(LIMIT)
        return increment(count)

    with ThreadPoolExecutor(3) as pool:
        assert sorted(pool.map(lambda _: update(rf, key, change), range(3))) == [1, 2, 3]


@pytest.mark.anyio
async def test_cancelled_updates_leave_neither_a_turn_nor_a_lock(rf, arf, key, endless_turns):
    await arf.memory.update(key, Overtaken(rf, key))
    inside = asyncio.Event()
    changes = [lambda _: inside.set() or asyncio.Future(), pytest.fail, increment]
    working, waiting, last = [asyncio.create_task(arf.memory.update(key, change)) for change in changes]
    await inside.wait()
    assert (queued(arf, key), len(leases(arf))) == (3, 1)
    waiting.cancel()
    working.cancel()
    assert await asyncio.wait_for(last, LIMIT) == 5
    assert (queued(arf, key), leases(arf)) == (0, [])


@pytest.mark.anyio
async def test_a_blocking_update_does_not_wait_for_a_task_of_its_thread(rf, arf, key, endless_turns):
    await arf.memory.update(key, Overtaken(rf, key))
    inside, resume = asyncio.Event(), asyncio.Event()

    async def change(count):
        inside.set()
        await resume.wait()
        return count + 1

    task = asyncio.create_task(arf.memory.update(key, change))
    await inside.wait()
    [lease] = leases(arf)
    assert arf.blocking.memory.update(key, increment) == 5
    assert lease.lost_reason == "released"
    resume.set()
    assert await task == 6


@pytest.mark.parametrize(
    ("request_line", "status", "code"),
    [
        ("POST /v1/leases ", 503, "no_quorum"),
        ("POST /v1/leases ", 403, "forbidden"),
        ("POST /v1/leases ", 422, "invalid"),
        ("POST /v1/leases ", 429, "too_many_leases"),
        ("POST /v1/leases ", 500, "internal"),
        ("GET /v1/memory", 409, "fenced"),
        ("GET /v1/memory", 502, "store"),
        ("PUT /v1/memory", 409, "fenced"),
        ("PUT /v1/memory", 410, "lost"),
    ],
)
def test_an_update_continues_without_an_unusable_lock(rf, flaky, proxy, key, update, request_line, status, code):
    update(flaky, key, Overtaken(rf, key))
    proxy.once(request_line, refusal(status, code))
    change = Overtaken(rf, key, 0)
    assert (update(flaky, key, change), change.runs) == (5, 1)
    assert update(flaky, key, lambda _: len(leases(flaky))) == 0


def test_an_unknown_write_under_the_lock_is_not_repeated(rf, flaky, proxy, key, update):
    update(flaky, key, Overtaken(rf, key))
    proxy.lose_response("PUT")
    proxy.once("PUT", refusal(410, "lost"))
    with pytest.raises(redfence.Unknown):
        update(flaky, key, increment)
    assert rf.memory.get(key) == 5


@pytest.mark.parametrize("name", ["redfence:{}", "a/redfence:lock:{}", "{}\n", "{}" + "x" * 440], ids=range(4))
def test_a_key_need_not_be_a_lock_name(rf, key, update, name):
    key = name.format(key)
    assert update(rf, key, Overtaken(rf, key, 4)) == 5


def test_a_key_can_be_bytes(rf, key, update):
    assert update(rf, key.encode(), Overtaken(rf, key)) == 4


@pytest.mark.parametrize("own", [False, True])
def test_a_lock_that_is_held_for_another_reason_does_not_stop_an_update(rf, flaky, key, update, own):
    with (rf if own else flaky).lock(key, ttl=300):
        assert update(rf, key, Overtaken(rf, key, 4)) == 5


@pytest.mark.parametrize(("grants", "locked"), [([1, 2, 3], 1), ([1, 2, 2], 0), ([None, None], 1)])
def test_an_update_waits_while_the_lock_changes_hands(rf, flaky, proxy, key, update, grants, locked):
    update(flaky, key, Overtaken(rf, key))
    for since in grants:
        proxy.once("POST /v1/leases ", refusal(409, "contended", holder="other"))
        proxy.once("GET /v1/locks", refusal(200, "", since_unix_ms=since))
    # Each acquisition then makes one request.
    with mock.patch("redfence._grant.Wanted.pause_after", return_value=None):
        assert update(flaky, key, lambda _: len(leases(flaky))) == locked


@pytest.mark.parametrize(
    ("inner", "result"),
    [
        (lambda rf, key: rf.memory.update(key, increment), 5),
        (lambda rf, key: rf.memory.update(key, increment, lock=True), 5),
        (lambda rf, key: rf.memory.write(key, 4, expected=3), 5),
        (lambda rf, key: rf.acquire(key).release(), 4),
    ],
)
def test_a_function_can_use_its_own_key_and_lock(rf, key, update, endless_turns, inner, result):
    def once():
        if change.runs == 4:
            [lease] = leases(rf)
            inner(rf, key)
            assert lease.lost_reason == "released"

    change = Overtaken(rf, key, then=once)
    assert update(rf, key, change) == result


@pytest.fixture(autouse=True)
def endless_holds(request, monkeypatch):
    """Keeps the maximum hold from ending a deadlock that the client should see."""
    for module in () if "default_holds" in request.fixturenames else (contention, async_contention):
        monkeypatch.setattr(module, "MIN_HOLD", 10 * LIMIT)


@pytest.fixture
def default_holds():
    """Disables `endless_holds`."""


def test_a_function_can_wait_for_another_thread_that_needs_the_lock(rf, flaky, key, update, default_holds):
    with ThreadPoolExecutor(1) as pool:
        change = Overtaken(rf, key, then=lambda: pool.submit(lambda: flaky.acquire(key, wait=20).release()).result())
        assert update(rf, key, change) == 4


def test_a_function_can_wait_for_anything_that_another_writer_does_later(rf, flaky, key, update, default_holds):
    written = threading.Event()
    change = Overtaken(rf, key, then=lambda: written.wait(LIMIT))
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(update, rf, key, change)
        eventually(lambda: change.runs == 4)
        assert flaky.memory.update(key, increment, wait=20) == 4
        written.set()
    assert result.result() == 5


def test_a_deadlock_that_recurs_ends_the_use_of_turns_and_of_the_lock(rf, key, default_holds, monkeypatch):
    monkeypatch.setattr(contention, "UNBLOCKING", LIMIT)
    with ThreadPoolExecutor(1) as pool:

        def once():
            if change.runs == 4:
                locked.append(len(leases(rf)))
                pool.submit(rf.memory.update, key, increment).result(LIMIT)

        locked = []
        for attempt in range(3):
            if attempt == 2:
                monkeypatch.setattr(_turns, "LONGEST_TURN", 10 * LIMIT)
            rf.memory.update(key, change := Overtaken(rf, key, then=once))
    assert locked == [1, 1, 0]
    assert rf.memory.get(key) == 15
    rf.memory.update(key, Overtaken(rf, key, 30, then=lambda: locked.append(len(leases(rf)))))
    assert locked[-1] == 1


def test_two_runs_that_continue_long_after_their_holds_are_no_deadlock(rf, key, default_holds, monkeypatch):
    slow_runs = []
    monkeypatch.setattr("redfence._sync.updating.now", lambda: 100 * len(slow_runs))

    def slow():
        [lease] = leases(rf)
        lease._end("max_hold")
        rf.transport.call("DELETE", lease._tenure.path)
        slow_runs.append(lease)

    for _ in range(3):
        rf.memory.update(key, Overtaken(rf, key, then=slow))
    assert len(slow_runs) == 3


def test_one_blocked_run_does_not_lengthen_the_maximum_hold(rf, key, default_holds, monkeypatch):
    monkeypatch.setattr("redfence._sync.updating.now", partial(next, iter([0, 0, 0]), 20))
    with mock.patch.object(rf, "lock", wraps=rf.lock) as lock:
        rf.memory.update(key, Overtaken(rf, key))
    assert lock.call_args.kwargs["max_hold"] == 2


def test_the_maximum_hold_follows_earlier_updates_of_the_key(rf, key, default_holds, monkeypatch):
    monkeypatch.setattr("redfence._sync.updating.now", partial(next, iter(range(0, 1000, 5))))
    with mock.patch.object(rf, "lock", wraps=rf.lock) as lock:
        rf.memory.update(key, Overtaken(rf, key))
        rf.memory.update(key, increment)
    assert [call.kwargs["max_hold"] for call in lock.call_args_list] == [20, 20]


def test_a_function_can_wait_for_another_client_that_needs_the_lock(rf, flaky, key, update):
    assert update(rf, key, Overtaken(rf, key, then=lambda: flaky.acquire(key, wait=0).release())) == 4


@pytest.mark.parametrize("one_client", [False, True])
def test_two_functions_can_update_each_others_keys(rf, flaky, key, update, endless_turns, one_client):
    both_locked = threading.Barrier(2)

    def work(client, own, other):
        def once():
            if change.runs == 4:
                both_locked.wait(LIMIT)
                client.memory.update(other, increment, wait=LIMIT)

        change = Overtaken(rf, own, then=once)
        update(client, own, change)

    keys = [f"{key}/a", f"{key}/b"]
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(work, [rf, rf if one_client else flaky], keys, reversed(keys)))
    assert [rf.memory.get(name) for name in keys] == [5, 5]


@pytest.mark.parametrize("polls", [False, True])
def test_a_function_can_wait_for_a_lock_whose_holder_updates_the_key(rf, flaky, key, update, polls):
    name = f"{key}/lock"

    def take():
        lease = rf.try_acquire(name) if polls else rf.acquire(name, wait=LIMIT)
        return lease and lease.release()

    change = Overtaken(rf, key, then=lambda: eventually(take))
    with ThreadPoolExecutor(1) as pool, flaky.lock(name, ttl=300):
        result = pool.submit(update, rf, key, change)
        eventually(lambda: change.runs == 4)
        assert flaky.memory.update(key, increment, wait=LIMIT) == 4
    assert result.result() == 5


def test_a_function_with_a_short_wait_gives_up_its_turn(rf, key, update, endless_turns):
    name = f"{key}/lock"
    change = Overtaken(rf, key, 0, then=lambda: rf.acquire(name, wait=LIMIT).release())
    with ThreadPoolExecutor(1) as pool, rf.lock(name, ttl=300):
        result = pool.submit(update, rf, key, change)
        eventually(lambda: change.runs)
        assert rf.memory.update(key, increment) == 1
    assert result.result() == 2


def test_a_function_that_need_not_wait_keeps_the_lock(rf, key, update, monkeypatch):
    monkeypatch.setattr("redfence._deadlocks.DEADLOCK_TIMEOUT", LIMIT)

    def nested():
        rf.memory.update(f"{key}/other", increment)
        rf.acquire(f"{key}/lock").release()
        assert [lease.resource for lease in leases(rf)] == [key]

    assert update(rf, key, Overtaken(rf, key, then=nested)) == 4


def test_the_loss_of_the_lock_does_not_discard_a_valid_result(rf, key, update):
    change = Overtaken(rf, key, then=lambda: lose(*leases(rf)))
    assert (update(rf, key, change), change.runs) == (4, 4)


def test_an_update_locks_again_after_one_attempt_without_its_lost_lock(rf, key, update):
    locked = []

    def change(count):
        locked.append(len(leases(rf)))
        if len(locked) == 4:
            lose(*leases(rf))
        if len(locked) < 6:
            rf.memory.write(key, 0)

    update(rf, key, change)
    assert locked == [0, 0, 0, 1, 0, 1]


def test_a_claim_still_fences_an_update_that_took_the_lock(rf, key, update):
    tasks = rf.tasks(f"{key}/tasks")
    tasks.add("one")
    claim = tasks.claim("worker", LIMIT)
    with pytest.raises(redfence.ClaimLost):
        update(rf, key, Overtaken(rf, key, then=claim.complete), lease=claim)
    assert rf.memory.get(key) == 3


def test_an_error_of_the_function_is_raised_once_and_frees_the_key(rf, flaky, key, update):
    change = Overtaken(rf, key, then=lambda: rf.memory.write(f"{key}/other", 0, expected=9))
    with pytest.raises(redfence.Conflict):
        update(rf, key, change)
    assert change.runs == 4
    assert update(flaky, key, increment, wait=0) == 4


def test_waiting_for_a_reservation_repeats_neither_change_nor_embed(rf, flaky, proxy, key, update):
    for _ in range(2):
        proxy.once("PUT", refusal(412, "conflict", version=0))
    change, embedded = Overtaken(rf, key, 0), []
    assert update(flaky, key, change, embed=lambda value: embedded.append(value) or []) == 1
    assert (change.runs, embedded) == (1, [1])


def test_a_keyed_update_keeps_its_result_behind_a_reservation(rf, key, update):
    change = Overtaken(rf, key, 0)
    with ThreadPoolExecutor(1) as pool, rf.lock(key, ttl=300) as lease:
        reserve(lease, key)
        result = pool.submit(update, rf, key, change, idempotency_key="k")
        eventually(lambda: waiters(rf, key))
    assert (result.result(), change.runs) == (1, 1)


def test_a_keyed_update_that_may_not_lock_waits_for_a_new_version(rf, flaky, proxy, key, update):
    forbidden = refusal(403, "forbidden")
    proxy.once("PUT", refusal(412, "conflict", version=0, reason="reserved"))
    proxy.once("POST", forbidden)
    proxy.once("POST", lambda forward: rf.memory.write(key, 10) and forbidden(forward))
    assert update(flaky, key, increment, idempotency_key="k") == 11


def test_a_keyed_update_that_may_not_lock_outlasts_its_refusal(flaky, proxy, key, update, monkeypatch):
    clock, forbidden, change = [0], refusal(403, "forbidden"), Overtaken(flaky, key, 0)
    for flavor in ("_async", "_sync"):
        monkeypatch.setattr(f"redfence.{flavor}.updating.now", lambda: clock[-1])
    proxy.once("PUT", refusal(412, "conflict", version=0, reason="reserved"))
    proxy.once("POST", lambda forward: clock.append(100) or forbidden(forward))
    proxy.once("POST", lambda forward: clock.append(601) or forbidden(forward))
    assert update(flaky, key, change, idempotency_key="k") == 1
    assert (change.runs, clock[-1]) == (1, 601)


@pytest.mark.parametrize("name", [None, "k"])
@pytest.mark.parametrize("wait", [0, 0.2])
def test_an_explicit_wait_ends_with_busy(rf, flaky, key, update, wait, name):
    change = Overtaken(rf, key, 0)
    with flaky.lock(key, ttl=300, max_hold=LIMIT) as lease:
        reserve(lease, key)
        with pytest.raises(redfence.Busy):
            update(rf, key, change, wait=wait, idempotency_key=name)
    assert change.runs == 1
    assert update(rf, key, increment, idempotency_key=name) == 1


@pytest.mark.parametrize("options", [{}, {"wait": None}, {"wait": 60}])
def test_only_an_explicit_wait_limits_the_wait_for_a_reservation(flaky, proxy, key, update, options, monkeypatch):
    clock = [0]
    monkeypatch.setattr("redfence._patience.now", lambda: clock[-1])
    proxy.once("PUT", lambda forward: clock.append(100) or refusal(412, "conflict", version=0)(forward))
    with ExitStack() as expecting:
        if options.get("wait"):
            expecting.enter_context(pytest.raises(redfence.Busy))
        assert update(flaky, key, increment, **options) == 1


def test_a_fill_and_its_embedding_are_computed_once(rf, key):
    embedded = []

    def fill():
        rf.memory.write(key, "brief")
        return rf.memory.remove(key)

    assert rf.memory.get_or_fill(key, fill, embed=lambda value: embedded.append(value) or []) == 2
    assert embedded == [2]


def test_an_update_within_a_locked_update_of_its_key_is_rejected(rf, key):
    with pytest.raises(redfence.Rejected, match="would wait for itself"):
        rf.memory.update(key, lambda _: rf.memory.update(key, increment, wait=LIMIT), lock=True)
    assert rf.memory.update(key, increment) == 1
