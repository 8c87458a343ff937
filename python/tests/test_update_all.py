"""One update of several keys, and the HTTP transaction beneath it."""

import time
from urllib.parse import quote

import pytest
from support import done, elsewhere

import redfence
from redfence._sync import transport


@pytest.fixture
def keys(rf, key):
    keys = [f"{key}/a", f"{key}/b"]
    for each in keys:
        rf.memory.write(each, 100)
    return keys


def move_ten(balances):
    source, target = balances
    return {source: balances[source] - 10, target: balances[target] + 10}


def stored(rf, keys):
    return [rf.memory.get(key) for key in keys]


def commit(rf, headers=None, **body):
    return rf.transport.call("POST", "/v1/transactions", json=body, headers=headers).json()["versions"]


@pytest.mark.anyio
async def test_a_lost_response_is_applied_once(either, proxy, rf, keys):
    proxy.lose_response("/transactions", meanwhile=lambda: rf.memory.update(keys[0], lambda old: old + 1))
    assert await done(either.memory.update_all(keys, move_ten)) == {keys[0]: 90, keys[1]: 110}
    assert stored(rf, keys) == [91, 110]


@pytest.mark.anyio
async def test_a_coroutine_updates_bytes_and_leaves_an_omitted_key_alone(arf, key):
    async def change(old):
        assert old == {key: None, f"{key}/read": None}
        return {key: b"\xff"}

    assert await arf.memory.raw.update_all([key, f"{key}/read", key], change) == {key: b"\xff", f"{key}/read": None}
    assert await arf.memory.raw.get(key) == b"\xff"
    assert (await arf.memory.read(f"{key}/read")).version == 0


@pytest.mark.parametrize("first_run", ["writes both", "writes the second", "writes none", "raises", "returns None"])
def test_nothing_that_comes_from_a_mixed_view_counts(flaky, proxy, rf, keys, first_run):
    def between_the_reads(forward):
        rf.memory.write(keys[0], 50)
        rf.memory.write(keys[1], 150)
        return forward()

    views = []

    def change(balances):
        views.append(list(balances.values()))
        if len(views) > 1 or first_run == "writes both":
            return move_ten(balances)
        if first_run == "raises":
            raise ValueError("the sum is wrong")
        if first_run == "returns None":
            return None
        return {} if first_run == "writes none" else {keys[1]: 0}

    proxy.once(quote(keys[1], ""), between_the_reads)
    flaky.memory.update_all(keys, change)
    assert views == [[100, 150], [50, 150]]
    assert stored(rf, keys) == [40, 160]


def test_the_key_of_an_unknown_outcome_repeats_the_call_safely(flaky, proxy, rf, keys, monkeypatch):
    monkeypatch.setattr(transport, "RETRY_FOR", 0)
    proxy.lose_response("/transactions")
    with pytest.raises(redfence.Unknown) as unknown:
        flaky.memory.update_all(keys, move_ten)
    again = rf.memory.update_all(keys[::-1], lambda _: 1 / 0, idempotency_key=unknown.value.idempotency_key)
    assert again == {keys[0]: 90, keys[1]: 110}


def test_an_idempotency_key_belongs_to_its_set_of_keys(rf, keys, key):
    rf.memory.update(keys[0], lambda old: old + 1, idempotency_key="once")
    rf.memory.write(f"{key}/c", 100)
    for target in [keys[1], f"{key}/c"] * 2:
        rf.memory.update_all([keys[0], target], move_ten, idempotency_key="once")
    assert stored(rf, [*keys, f"{key}/c"]) == [81, 110, 110]


def test_of_two_overlapping_calls_with_one_key_one_is_applied(rf, keys):
    def overtaken(balances):
        rf.memory.update_all(keys, move_ten, idempotency_key="once", wait=0)
        return dict.fromkeys(balances, 0)

    assert list(rf.memory.update_all(keys, overtaken, idempotency_key="once").values()) == stored(rf, keys) == [90, 110]


def test_a_reserved_key_refuses_all_and_does_not_use_up_the_idempotency_key(rf, flaky, keys):
    def holding(_):
        flaky.memory.update_all(keys, move_ten, wait=0, idempotency_key="once")

    with pytest.raises(redfence.Busy, match="/b"):
        rf.memory.update(keys[1], holding, lock=True)
    assert stored(rf, keys) == [100, 100]
    rf.memory.update_all(keys, move_ten, wait=30, idempotency_key="once")
    assert stored(rf, keys) == [90, 110]


def test_a_lease_that_has_ended_writes_no_key(rf, keys, key):
    lease = rf.acquire(key, ttl=60)

    def overtaken(balances):
        rf.transport.call("DELETE", f"/v1/leases/{lease.id}")
        return move_ten(balances)

    with pytest.raises(redfence.LeaseLost):
        rf.memory.update_all(keys, overtaken, lease=lease)
    assert stored(rf, keys) == [100, 100]


def test_a_holder_keeps_no_key_reserved_that_it_has_only_read(rf, keys, key):
    with rf.lock(key, ttl=60) as lease:
        rf.memory.update_all(keys, lambda _: {keys[0]: 1}, lease=lease)
        rf.memory.write(keys[0], 2, lease=lease)
        rf.memory.update_all(keys, move_ten, wait=0)
    assert stored(rf, keys) == [-8, 110]


def test_a_claim_that_has_ended_confirms_its_write_and_makes_no_other(rf, keys, key):
    rf.tasks(key).add("pay", "")
    with rf.tasks(key).claim("worker", lease=60) as claim:
        rf.memory.update_all(keys, move_ten, lease=claim)
        rf.memory.write(keys[0], 0, lease=claim)
        headers = {**claim._header(), "idempotency-key": "once"}
        body = {"expected": {keys[0]: 3, keys[1]: 2}, "remove": keys}
        versions = commit(rf, headers, **body)
    assert commit(rf, headers, **body) == versions == {keys[0]: 4, keys[1]: 3}
    with pytest.raises(redfence.LeaseLost):
        commit(rf, {**headers, "idempotency-key": "late"}, expected=versions, set=dict.fromkeys(keys, "1"))
    assert stored(rf, keys) == [None, None]


def test_a_refusal_holds_for_every_copy_of_its_attempt(rf, keys):
    headers = {"idempotency-key": "once"}
    body = {"expected": {keys[0]: 1, keys[1]: 2}, "set": {keys[0]: "0"}}
    with pytest.raises(redfence.Conflict) as conflict:
        commit(rf, headers, **body)
    assert (conflict.value.problem["key"], conflict.value.version) == (keys[1], 1)
    rf.memory.write(keys[1], 100)
    with pytest.raises(redfence.Conflict, match="refused before"):
        commit(rf, headers, **body)
    assert commit(rf, headers, **body, attempt=1) == {keys[0]: 2}


def test_bad_input_writes_nothing(rf, keys):
    for given, change, error in [
        (keys[0], move_ten, TypeError),
        ([], move_ten, redfence.Rejected),
        (keys, lambda _: None, TypeError),
        (keys, lambda _: 1 / 0, ZeroDivisionError),
        (keys, lambda _: {keys[0]: 0, "other": 0}, redfence.Rejected),
        (keys, lambda _: {keys[0]: 0, keys[1]: object()}, TypeError),
    ]:
        with pytest.raises(error):
            rf.memory.update_all(given, change)
    valid = {"expected": {keys[0]: 1}, "set": {keys[0]: "0"}}
    for wrong, message in [
        ({"remove": [keys[1]]}, "give the version"),
        ({"remove": [keys[0]]}, "both set and remove"),
        ({"expected": {}, "set": {}}, "1 to 1000"),
        ({"expected": {keys[0]: 1} | dict.fromkeys(map(str, range(1000)), 0)}, "1 to 1000"),
        ({"expected": {keys[0]: 1, "\U0010ffff" * 2 + "x": 0}}, "reserved"),
        ({"ttl_ms": 1}, "unknown field"),
        ({"headers": {"if-match": '"1"'}}, "If-Match"),
    ]:
        with pytest.raises(redfence.Rejected, match=message):
            commit(rf, **(valid | wrong))
    assert stored(rf, keys) == [100, 100]


@pytest.mark.parametrize("is_raw", [False, True])
def test_a_missing_key_that_is_returned_as_none_stays_missing(rf, key, keys, is_raw):
    (rf.memory.raw if is_raw else rf.memory).update_all([*keys, key], lambda old: old)
    assert rf.memory.read(key).version == 0


@pytest.mark.parametrize("is_single", [False, True])
def test_a_repetition_finds_its_success_after_the_lease_has_ended(rf, key, keys, is_single):
    def debit(**options):
        if is_single:
            return rf.memory.update(keys[0], lambda old: old - 10, **options)
        return rf.memory.update_all(keys, move_ten, **options)[keys[0]]

    with rf.lock(key) as lease:
        debit(lease=lease, idempotency_key="first")
    assert debit(lease=lease, idempotency_key="first") == 90
    with pytest.raises(redfence.LeaseLost):
        debit(lease=lease, idempotency_key="second")
    with pytest.raises(TypeError, match="must be a string"):
        debit(idempotency_key=3)
    assert rf.memory.get(keys[0]) == 90


def test_the_priority_of_many_keys_covers_all_their_reads(rf, key, monkeypatch):
    keys = [f"{key}/{number}" for number in range(20)]
    call_again, limits = transport.Transport.call_again, []

    def distant(self, method, target, **request):
        time.sleep(0.02)
        if target == "/v1/turns":
            limits.append(int(request["headers"]["redfence-priority-ms"]))
        return call_again(self, method, target, **request)

    def change(old):
        if old[keys[0]] is None:
            rf.memory.write(keys[0], 1)
        return {keys[1]: 1}

    monkeypatch.setattr(transport.Transport, "call_again", distant)
    rf.memory.update_all(keys, change)
    assert limits[0] > 3 * 20 * len(keys)


def test_the_refusal_of_a_second_write_says_that_the_first_stays(rf, keys):
    with pytest.raises(redfence.Fenced, match=r"earlier writes.* stay.*update_all") as refusal:  # noqa: SIM117
        with rf.lock_in_order(keys) as leases:
            old = {key: rf.memory.read(key, lease=lease).value for key, lease in leases.items()}
            elsewhere(rf.memory.update, keys[1], lambda balance: balance + 1)
            for key, value in move_ten(old).items():
                rf.memory.write(key, value, lease=leases[key])
    assert "nothing was written" not in str(refusal.value)
    assert stored(rf, keys) == [90, 101]
