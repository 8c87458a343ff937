"""Contended updates: how often the function runs, and that a turn never decides an outcome."""

import asyncio
import json
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from functools import partial
from urllib.parse import quote

import pytest
from proxy import response
from support import LIMIT, eventually

import redfence
from redfence._async import turn as async_turn
from redfence._runtime.threads import in_own_thread
from redfence._sync import turn

HOUR_MS = 3_600_000


def increment(count):
    return (count or 0) + 1


def refusal(status, code, **fields):
    return lambda forward: response(status, json.dumps({"code": code, "detail": code, **fields}).encode())


def leases(client):
    return [tenure.lease() for tenure in client.transport.heartbeats.get().tenures.copy()]


def reserve(lease, key):
    """Reserves a key until the lease writes it or ends."""
    lease._client.memory._read(key, {**lease._header(), "redfence-reserve": "true"}, lease)


def blocking(client, key, change, **options):
    return client.memory.update(key, change, **options)


def asynchronous(client, key, change, **options):
    memory = client.asynchronous.memory
    return asyncio.run(memory.update(key, lambda old: in_own_thread(partial(change, old)), **options))


@pytest.fixture(params=[blocking, asynchronous])
def update(request):
    return request.param


@pytest.fixture
def endless_priority(monkeypatch):
    """Only a write, or giving it up, then ends a priority."""
    for module in (turn, async_turn):
        monkeypatch.setattr(module, "SHORT_TURN", 10 * LIMIT)


@pytest.fixture(scope="module")
def second_server(nodes, store_url):
    server = redfence.Server(nodes=nodes, store=store_url)
    yield server
    server.stop()


@pytest.fixture
def far(second_server):
    """A client of another server on the same store."""
    with redfence.Client(second_server.url) as client:
        yield client


def take_priority(client, key, name="other"):
    """Whether another update gets the key's priority at once. It keeps it for an hour."""
    headers = {"redfence-turn": name, "redfence-priority-ms": str(HOUR_MS), "redfence-wait-ms": "0"}
    try:
        client.memory.raw._read(key, headers, None)
    except redfence.Busy:
        return False
    return True


def give_up(client, key, name="other"):
    client.transport.call("DELETE", f"/v1/turns/{quote(key, '')}", headers={"redfence-turn": name})


class Overtaken:
    """An increment that another writer overtakes in its first runs. Later runs call `then`."""

    def __init__(self, rival, key, times=1, then=lambda: None):
        self.rival, self.key, self.times, self.then, self.runs = rival, key, times, then, 0

    def __call__(self, count):
        self.runs += 1
        if self.runs <= self.times:
            self.rival.memory.write(self.key, increment(count))
        else:
            self.then()
        return increment(count)


def test_an_update_has_priority_on_all_servers_from_its_conflict_to_its_write(rf, far, key, update, endless_priority):
    def probe():
        assert not any([take_priority(rf, key), take_priority(far, key), rf.locked(key), leases(rf)])

    change = Overtaken(rf, key, then=probe)
    assert (update(rf, key, change), change.runs) == (2, 2)
    assert take_priority(far, key)


def test_the_client_remembers_no_conflict(rf, far, key, update, endless_priority):
    update(rf, key, Overtaken(rf, key, 4))
    assert update(rf, key, lambda _: [take_priority(far, key), give_up(far, key)]) == [True, None]


@pytest.mark.parametrize("other", ["rf", "far"])
def test_a_quick_update_waits_for_a_slow_one(request, rf, key, update, endless_priority, other):
    quick, computed = request.getfixturevalue(other), threading.Event()

    def start_quick():
        waiting.append(pool.submit(quick.memory.update, key, lambda old: computed.set() or [old]))
        # On the same server, the quick function does not even run.
        assert computed.wait(LIMIT if other == "far" else 0.3) == (other == "far")

    waiting = []
    with ThreadPoolExecutor(1) as pool:
        change = Overtaken(rf, key, then=start_quick)
        assert (update(rf, key, change), change.runs) == (2, 2)
    assert waiting[0].result() == [2]


def test_the_priority_follows_the_typical_run(rf, flaky, key, monkeypatch):
    clock, lengths, read = [0], [], flaky.memory._read
    monkeypatch.setattr("redfence._sync.updating.now", lambda: clock[0])
    monkeypatch.setattr("redfence._sync.turn.now", lambda: 0)
    monkeypatch.setattr(flaky.memory, "_read", lambda *args: lengths.append(args[1]) or read(*args))
    durations = [1, 50, 2, 2]

    def change(count):
        clock[0] += durations.pop(0)
        return rf.memory.write(key, 0) if durations else 0

    flaky.memory.update(key, change)
    assert [headers.get("redfence-priority-ms") for headers in lengths] == [None, "3250", "3250", "6250"]


def test_many_clients_of_two_servers_lose_no_update(rf, far, key, update):
    def work(index):
        with redfence.Client([rf, far][index % 2].url) as client:
            for _ in range(3):
                update(client, key, increment)

    with ThreadPoolExecutor(12) as pool:
        list(pool.map(work, range(12)))
    assert rf.memory.get(key) == 36


@pytest.mark.anyio
async def test_more_tasks_than_connections_take_turns(arf, key):
    runs = []

    async def change(count):
        runs.append(count)
        await asyncio.sleep(0)
        return increment(count)

    await asyncio.gather(*(arf.memory.update(f"{key}/{index % 2}", change) for index in range(200)))
    assert [await arf.memory.get(f"{key}/{index}") for index in range(2)] == [100, 100]
    # Without turns, there are thousands. A busy machine lets some turns expire.
    assert len(runs) < 400


def test_functions_can_wait_for_each_other(rf, key, update):
    barrier = threading.Barrier(3)

    def change(count):
        if count is None:
            barrier.wait(LIMIT)
        return increment(count)

    with ThreadPoolExecutor(3) as pool:
        assert sorted(pool.map(lambda _: update(rf, key, change), range(3))) == [1, 2, 3]


@pytest.mark.anyio
async def test_a_cancelled_update_gives_up_its_priority(rf, arf, far, key, endless_priority):
    inside = asyncio.Event()

    def change(count):
        return rf.memory.write(key, 1) if count is None else inside.set() or asyncio.Future()

    working = asyncio.create_task(arf.memory.update(key, change))
    await inside.wait()
    working.cancel()
    await asyncio.wait([working])
    assert take_priority(far, key)


def test_an_error_of_the_function_is_raised_once_and_frees_the_key(rf, key, update, endless_priority):
    change = Overtaken(rf, key, then=lambda: rf.memory.write(f"{key}/other", 0, expected=9))
    with pytest.raises(redfence.Conflict):
        update(rf, key, change)
    assert (change.runs, take_priority(rf, key)) == (2, True)


@pytest.mark.parametrize("other", ["rf", "far"])
@pytest.mark.parametrize(
    "options", [{"wait": 0}, {"wait": 0.2}, {"wait": 0.2, "idempotency_key": "k"}, {"wait": 1, "lock": True}]
)
def test_a_priority_makes_no_other_update_fail(request, rf, key, update, other, options):
    assert take_priority(request.getfixturevalue(other), key)
    change = Overtaken(rf, key, 0)
    assert (update(rf, key, change, **options), change.runs) == (1, 1)


def test_a_write_behind_a_long_priority_is_resent_and_not_refused(rf, far, flaky, proxy, key, update):
    statuses = []

    def end_priority_afterwards(forward):
        answer = forward()
        statuses.append(answer.split()[1])
        give_up(far, key)
        return answer

    assert take_priority(far, key)
    proxy.once("PUT", end_priority_afterwards)
    change = Overtaken(rf, key, 0)
    # With a refusal, this would need a lock, which its caller holds.
    with flaky.lock(key):
        assert update(flaky, key, change, idempotency_key="k") == 1
    assert (statuses, change.runs) == ([b"409"], 1)


def test_a_priority_fails_no_lock_and_no_write(rf, key):
    assert take_priority(rf, key)
    with rf.lock(key, wait=0) as lease:
        assert rf.memory.write(key, 1, lease=lease) == 1
    with pytest.raises(redfence.Conflict):
        rf.memory.write(key, 2, expected=0)
    assert rf.memory.write(key, 2, expected=1) == 2


def test_an_update_with_priority_yields_to_a_locked_one_that_does_not_wait(rf, far, key, update, endless_priority):
    inside, resume, runs = threading.Event(), threading.Event(), []

    def locked(count):
        runs.append(count)
        inside.set()
        assert resume.wait(LIMIT)
        return count + 10

    def start_locked():
        holders.append(pool.submit(far.memory.update, key, locked, lock=True, wait=0))
        assert inside.wait(LIMIT)

    holders = []
    with ThreadPoolExecutor(1) as pool:
        with pytest.raises(redfence.Busy):
            update(rf, key, Overtaken(rf, key, then=start_locked), wait=1)
        resume.set()
    assert (holders[0].result(), runs) == (11, [1])


def test_an_unknown_write_is_not_repeated(rf, flaky, proxy, key, update):
    proxy.lose_response("PUT")
    proxy.once("PUT", refusal(410, "lost"))
    with pytest.raises(redfence.Unknown):
        update(flaky, key, increment)
    assert rf.memory.get(key) == 1


@pytest.mark.parametrize("name", ["redfence:{}", "a/redfence:lock:{}", "{}\n", "{}" + "x" * 440], ids=range(4))
def test_a_key_need_not_be_a_lock_name(rf, key, update, name):
    key = name.format(key)
    assert update(rf, key, Overtaken(rf, key, 4)) == 5


@pytest.mark.parametrize("own", [False, True])
def test_a_lock_that_is_held_for_another_reason_does_not_stop_an_update(rf, flaky, key, update, own):
    with (rf if own else flaky).lock(key, ttl=300):
        assert update(rf, key, Overtaken(rf, key, 4)) == 5


@pytest.mark.parametrize("run", [1, 2])
@pytest.mark.parametrize(
    ("inner", "writes"),
    [
        (lambda rf, key: rf.memory.update(key, increment), 1),
        (lambda rf, key: rf.memory.update(key, increment, lock=True), 1),
        (lambda rf, key: rf.acquire(key, wait=0).release(), 0),
    ],
)
def test_a_function_can_use_its_own_key_and_lock(rf, key, update, inner, writes, run):
    change = Overtaken(rf, key, run - 1, then=lambda: change.runs == run and inner(rf, key))
    assert update(rf, key, change) == run + writes


def test_two_functions_can_update_each_others_keys(rf, far, key, update):
    both_have_priority = threading.Barrier(2)

    def work(client, own, other):
        def once():
            if change.runs == 2:
                both_have_priority.wait(LIMIT)
                client.memory.update(other, increment)

        change = Overtaken(rf, own, then=once)
        update(client, own, change)

    keys = [f"{key}/a", f"{key}/b"]
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(work, [rf, far], keys, reversed(keys)))
    assert [rf.memory.get(name) for name in keys] == [3, 3]


def test_a_claim_still_fences_an_update_with_priority(rf, key, update):
    tasks = rf.tasks(f"{key}/tasks")
    tasks.add("one")
    claim = tasks.claim("worker", LIMIT)
    with pytest.raises(redfence.ClaimLost):
        update(rf, key, Overtaken(rf, key, then=claim.complete), lease=claim)
    assert rf.memory.get(key) == 1


def test_the_updates_of_a_completion_get_priority(rf, far, key, endless_priority):
    tasks, keys = rf.tasks(f"{key}/tasks"), [f"{key}/b", f"{key}/a"]
    tasks.add("one")

    def probe():
        assert [take_priority(far, name) for name in keys] == [False, False]

    change = Overtaken(rf, keys[0], then=probe)
    tasks.claim("worker", LIMIT).complete(updates={keys[0]: change, keys[1]: increment})
    assert [(rf.memory.get(name), take_priority(far, name)) for name in keys] == [(2, True), (1, True)]


def test_results_without_a_turn_wait_for_a_priority(rf, far, key):
    rf.tasks(key).add("one")
    claim = rf.tasks(key).claim("worker", LIMIT)
    body = {"task": claim.task, "number": claim.number, "results": [{"key": key, "value": "1", "expected_version": 0}]}
    send = partial(rf.transport.call, "POST", f"/v1/tasks/{quote(key, '')}/results", headers={"idempotency-key": key})
    assert take_priority(far, key)
    with ThreadPoolExecutor(1) as pool:
        completion = pool.submit(send, json=body)
        assert wait([completion], 0.3).not_done
        give_up(far, key)
    assert (completion.result().status_code, rf.memory.get(key)) == (204, 1)


def test_a_completion_needs_no_result(rf, key):
    tasks = rf.tasks(key)
    tasks.add("one")
    tasks.claim("worker", LIMIT).complete({}, updates={})
    assert tasks.open_tasks() == 0


def test_a_completion_within_a_locked_update_of_its_key_is_rejected(flaky, proxy, key):
    tasks = flaky.tasks(key)
    tasks.add("one")
    claim = tasks.claim("worker", LIMIT)
    flaky.memory.write(key, 1)
    proxy.once("/results", refusal(412, "conflict", key=key, version=1, reason="reserved"))
    with pytest.raises(redfence.Rejected, match="would wait for itself"):
        flaky.memory.update(key, lambda _: claim.complete(updates={key: increment}), lock=True)


def test_a_completion_keeps_its_result_behind_a_reservation(rf, flaky, proxy, key):
    tasks = flaky.tasks(f"{key}/tasks")
    tasks.add("one")
    claim, change = tasks.claim("worker", LIMIT), Overtaken(rf, key, 0)
    for _ in range(3):
        proxy.once("/results", refusal(412, "conflict", key=key, version=0, reason="reserved"))
    claim.complete(updates={key: change})
    assert (rf.memory.get(key), change.runs) == (1, 1)


def test_waiting_for_a_reservation_repeats_neither_change_nor_embed(rf, flaky, proxy, key, update):
    for _ in range(2):
        proxy.once("PUT", refusal(412, "conflict", version=0))
    change, embedded = Overtaken(rf, key, 0), []
    assert update(flaky, key, change, embed=lambda value: embedded.append(value) or []) == 1
    assert (change.runs, embedded) == (1, [1])


def test_a_keyed_update_keeps_its_result_behind_a_reservation(rf, flaky, proxy, key, update):
    change, refused = Overtaken(rf, key, 0), threading.Event()
    proxy.once("PUT", lambda forward: (forward(), refused.set())[0])
    with ThreadPoolExecutor(1) as pool, rf.lock(key, ttl=300) as lease:
        reserve(lease, key)
        result = pool.submit(update, flaky, key, change, idempotency_key="k")
        eventually(refused.is_set)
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
        monkeypatch.setattr(f"redfence.{flavor}.value_update.now", lambda: clock[-1])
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
    monkeypatch.setattr("redfence._memory.patience.now", lambda: clock[-1])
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
