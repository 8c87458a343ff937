"""Several locks at once, read-write locks and leader election."""

import asyncio
import json
import queue
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from proxy import response
from support import LIMIT, eventually, lose, waiters

import redfence
from redfence._leases import grant


def test_a_set_is_one_request_with_a_token_for_each_name(flaky, proxy, key):
    names = [f"{key}/a", f"{key}/b"]
    proxy.once("POST /v1/leases/batch", lambda forward: forward())
    with flaky.lock_in_order(names[::-1] * 2) as leases:
        assert [lease.resource for lease in leases.values()] == list(leases) == names
        for name in names:
            flaky.memory.write(name, 1, lease=leases[name])
    assert [lease.lost_reason for lease in leases.values()] == ["released"] * 2
    with flaky.lock_in_order([]) as leases:
        assert leases == {}


def test_more_names_than_one_request_takes_are_acquired_one_at_a_time(rf, key):
    with rf.lock_in_order([f"{key}/{index}" for index in range(101)], ttl=300) as leases:
        assert sum(lease.held for lease in leases.values()) == 101


def test_losing_one_lock_loses_the_set_and_releases_the_rest(rf, key):
    lost, kept = names = [f"{key}/a", f"{key}/b"]
    with ThreadPoolExecutor(1) as thread, pytest.raises(redfence.LeaseLost), rf.lock_in_order(names, ttl=300) as leases:
        noticed = thread.submit(leases[kept].lost, LIMIT)
        lose(leases[lost])
        assert noticed.result() and not leases[kept].held and rf.locked(kept)
    assert not rf.locked(kept)


def test_releasing_one_lock_early_leaves_the_rest(rf, key):
    with rf.lock_in_order([key, f"{key}/b"]) as leases:
        assert leases[key].release() == "released"
        assert leases[f"{key}/b"].held


def test_a_timeout_after_several_requests_names_the_holder_and_leaves_nothing(rf, key, monkeypatch):
    monkeypatch.setattr(grant, "LONGEST_WAIT", 0.6)
    with redfence.Client(rf.url, name="other") as other, other.lock(f"{key}/b"):
        with pytest.raises(redfence.Busy) as busy, rf.lock_in_order([f"{key}/a", f"{key}/b"], wait=1.2, ttl=300):
            pass
        assert busy.value.holder == "other"
        rf.acquire(f"{key}/a").release()


def test_readers_share_and_a_waiting_writer_holds_back_later_ones(rf, key):
    @rf.write_lock(key)
    def write():
        rf.memory.write(key, "new")

    with ThreadPoolExecutor(1) as thread:
        with rf.read_lock(key) as first, rf.read_lock(key) as second:
            assert first.resource != second.resource and first.resource.startswith(f"{key}/reader-")
            for lease in (second, first, second):
                assert rf.memory.read(key, lease=lease).value is None
            assert rf.write_lock(key).locked()
            writer = thread.submit(write)
            eventually(lambda: rf.locked(key))
            assert rf.read_lock(key).try_acquire() is None and not writer.done()
        writer.result(LIMIT)
    assert rf.read_lock(key)(lambda: rf.memory.get(key))() == "new"
    assert not rf.read_lock(key).locked()


def test_a_leader_campaigns_again_only_after_its_work_has_ended(rf, key):
    election, terms, finish = rf.election(key, ttl=300), queue.Queue(), threading.Semaphore(0)

    def work(term):
        terms.put(term)
        assert finish.acquire(timeout=LIMIT)
        return term.token

    with ThreadPoolExecutor(1) as thread:
        leading = thread.submit(election.lead, work, "here")
        first = terms.get(timeout=LIMIT)
        assert eventually(election.leader) == redfence.Leader(first.token, "here")
        lose(first)
        with election.campaign("there") as between:
            assert terms.empty() and not waiters(rf, key)
        finish.release(2)
        assert leading.result(LIMIT) > between.token > first.token
    assert election.leader() is None


def test_a_term_that_has_expired_on_arrival_starts_no_work(flaky, proxy, key):
    expired = []

    def without_validity(forward):
        expired.append(json.loads(forward().partition(b"\r\n\r\n")[2]))
        return response(201, json.dumps({**expired[0], "elapsed_ms": 0, "validity_ms": 0}).encode())

    proxy.once("POST /v1/leases", without_validity)
    terms = []
    flaky.election(key, ttl=300).lead(terms.append)
    assert len(terms) == 1 and terms[0].token > expired[0]["token"]


def test_the_blocking_client_refuses_work_that_would_run_after_its_term(rf, key):
    async def work(term):
        pytest.fail("it ran")

    with pytest.raises(TypeError, match="asynchronous client"):
        rf.election(key).lead(work)
    assert not rf.locked(key)


@pytest.mark.anyio
async def test_a_lost_term_cancels_its_coroutine_and_other_errors_resign(arf, key):
    events = []

    async def work(term):
        events.append("start")
        if len(events) > 1:
            raise redfence.LeaseLost("of another lock")
        try:
            lose(term)
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0)
            events.append("end")

    with pytest.raises(redfence.LeaseLost, match="another lock"):
        await asyncio.wait_for(arf.election(key, ttl=300).lead(work), LIMIT)
    assert events == ["start", "end", "start"] and not await arf.locked(key)


def test_an_observer_sees_terms_and_vacancies_and_outlasts_an_outage(rf, flaky, proxy, key, monkeypatch):
    monkeypatch.setattr("redfence._sync.election.WAITING_AFTER", LIMIT)
    election, watch = rf.election(key, ttl=300), flaky.election(key).watch()
    assert next(watch) is None
    with election.campaign("a") as term:
        assert next(watch) == redfence.Leader(term.token, "a")
        proxy.once("GET /v1/leaders", lambda forward: response(502, b""))
        assert next(watch) is None
        proxy.once(f"known=0&not_before={term.token}", lambda forward: forward())
        assert next(watch) == redfence.Leader(term.token, "a")
    assert next(watch) is None


@pytest.mark.parametrize(
    ("answer", "waiting_after"),
    [(response(503, b'{"code": "stopping", "detail": ""}'), LIMIT), (response(502, b""), 0)],
    ids=["stopped", "killed"],
)
def test_an_observer_asks_again_after_an_interrupted_wait(rf, flaky, proxy, key, monkeypatch, answer, waiting_after):
    monkeypatch.setattr("redfence._sync.election.WAITING_AFTER", waiting_after)
    monkeypatch.setattr("redfence._sync.election.RECHECK_TIMEOUT", LIMIT)
    election, watch = rf.election(key, ttl=300), flaky.election(key).watch()
    for value in "ab":
        with election.campaign(value):
            eventually(election.leader)
            assert next(watch).value == value
        proxy.once("GET /v1/leaders", lambda forward: answer)
    with election.campaign("c"):
        proxy.once("GET /v1/leaders", lambda forward: answer)
        assert next(watch) is None


@pytest.mark.parametrize("value", ["x" * 201, "two\nlines", "a\tb", " a"])
def test_a_value_that_cannot_be_published_is_rejected(rf, key, value):
    with pytest.raises(redfence.Rejected, match="value"):
        rf.election(key).lead(print, value)


@pytest.mark.parametrize("value", [8080, None, b"a"])
def test_a_value_must_be_a_string(rf, key, value):
    with pytest.raises(redfence.Rejected, match="value must be a string"):
        rf.election(key).lead(print, value)


@pytest.mark.parametrize("name", ["accounts/1", b"accounts/1"])
def test_a_single_name_in_place_of_a_list_is_refused(rf, name):
    for client in (rf, rf.asynchronous):
        with pytest.raises(TypeError, match="takes a list of names"):
            client.lock_in_order(name)


@pytest.mark.parametrize(
    "scope",
    [
        lambda client, key: client.election(key).campaign(),
        lambda client, key: client.lock(key, wait=None),
        lambda client, key: client.read_lock(key),
        lambda client, key: client.write_lock(key),
        lambda client, key: client.lock_in_order([key, f"{key}/b"]),
    ],
)
def test_a_wait_that_is_the_first_call_outlasts_its_connection(flaky, proxy, key, scope):
    proxy.once("POST /v1/leases", lambda forward: b"")
    with scope(flaky, key):
        assert not proxy.rules


@pytest.mark.anyio
async def test_a_standby_outlasts_the_connection_of_its_first_call(proxy, key):
    proxy.once("POST /v1/leases", lambda forward: b"")
    async with redfence.AsyncClient(proxy.url) as client:
        assert await client.election(key).lead(lambda term: term.held)


def test_an_address_that_never_answers_is_not_waited_for(flaky, proxy, key):
    for scope in (flaky.lock(key, wait=None), flaky.election(key).campaign()):
        proxy.once("HTTP", lambda forward: b"")
        with pytest.raises(redfence.Unavailable):
            scope.acquire()


def test_busy_names_the_locks_of_the_readers_and_their_limit(rf, key):
    with redfence.Client(rf.url) as other, ExitStack() as readers:
        first = readers.enter_context(other.read_lock(key, ttl=300))
        with pytest.raises(redfence.Busy, match=f'"{first.resource}".*redfence status'):
            rf.write_lock(key, wait=0).acquire()
        for _ in range(15):
            readers.enter_context(other.read_lock(key, ttl=300))
        with pytest.raises(redfence.Busy, match="limit of 16 readers"):
            rf.read_lock(key, wait=0).acquire()


def test_a_long_read_write_name_is_refused_with_its_own_length(rf):
    for size in (1015, 1025):
        with pytest.raises(redfence.Rejected, match=f"has {size} bytes, the maximum is 1014"):
            rf.read_lock("x" * size).acquire()
    rf.write_lock("x" * 1014).acquire().release()


def test_a_detached_read_lease_is_resumed_at_its_server(rf, key):
    with rf.resume(rf.read_lock(key, ttl=300).acquire().detach()) as lease:
        assert lease.held and rf.locked(lease.resource)
    assert not rf.locked(lease.resource)


@pytest.mark.parametrize("kind", ["lock", "write_lock"])
@pytest.mark.parametrize(("max_hold", "reason"), [(200, "max_hold"), (900, "expired")])
def test_a_lease_that_ends_at_its_maximum_hold_says_so(rf, key, kind, max_hold, reason):
    lease = getattr(rf, kind)(key, ttl=120, max_hold=max_hold, renew=False).acquire()
    lease.extend(300)
    lease._tenure.deadline.until = 0
    assert lease.lost_reason == reason
