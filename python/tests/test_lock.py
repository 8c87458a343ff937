"""Locks for threads."""

from __future__ import annotations

import json
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
from proxy import response
from support import LIMIT, lose

import redfence
from redfence._runtime.deadline import Deadline, now


def test_a_lock_is_held_by_one_and_released_at_the_end(rf: redfence.Client, key: str) -> None:
    begun = now()
    with rf.lock(key, note="step 7") as lease:
        lease.check()
        assert lease.held and 8.4 > lease.remaining > 8 - (now() - begun)
        with pytest.raises(redfence.Busy) as busy, rf.lock(key, wait=0):
            pass
        assert busy.value.holder == "test: step 7"
        assert 0 < (busy.value.seconds_left or 0) <= 10
    with rf.lock(key) as later:
        assert later.token > lease.token
    assert not lease.held
    with pytest.raises(redfence.LeaseLost):
        lease.check()


def test_a_loss_cannot_be_overlooked(rf: redfence.Client, key: str) -> None:
    with pytest.raises(redfence.LeaseLost) as lost, rf.lock(key, max_hold=0.5) as lease:
        assert lease.lost(timeout=LIMIT) is not None
        assert lease.remaining == 0
    assert lost.value.reason in ("max_hold", "expired")
    # An error of the work itself says more.
    with pytest.raises(ZeroDivisionError), rf.lock(key, ttl=300) as lease:
        lose(lease)
        raise ZeroDivisionError


def test_locks_on_crossing_sets_do_not_wait_for_each_other(rf: redfence.Client, key: str) -> None:
    names = [f"{key}/{name}" for name in "abc"]

    def work(order: list[str]) -> None:
        for _ in range(10):
            with rf.lock_in_order(order, wait=60) as leases:
                assert list(leases) == names and all(lease.held for lease in leases.values())

    with ThreadPoolExecutor(3) as workers:
        list(workers.map(work, [names, names[::-1], names[1:] + names[:1]]))
    with rf.lock(names[2]), pytest.raises(redfence.Busy), rf.lock_in_order(names, wait=0, ttl=300):
        pass
    # What was taken before is free again.
    rf.acquire(names[0]).release()


def test_the_deadline_counts_from_before_the_request(monkeypatch: pytest.MonkeyPatch) -> None:
    sent = now() - 5
    monkeypatch.setattr("redfence._runtime.deadline.now", lambda: sent + 5)
    deadline = Deadline(sent, {"elapsed_ms": 1_000, "validity_ms": 9_000})
    assert deadline.until == pytest.approx(sent + 0.84 + 9)
    # A late answer to an older heartbeat takes nothing back.
    deadline.extend(sent - 1, {"elapsed_ms": 0, "validity_ms": 10_000})
    assert 4 < deadline.remaining() < 5


def test_a_long_wait_costs_no_lease(flaky, proxy, key):
    """The allowance for a wait of a minute exceeds this TTL."""
    heartbeats = []

    def answer_after_a_minute(forward):
        grant = json.loads(forward().partition(b"\r\n\r\n")[2])
        return response(201, json.dumps({**grant, "elapsed_ms": 60_000}).encode())

    proxy.once("POST /v1/leases ", answer_after_a_minute)
    proxy.once("/heartbeat", lambda forward: heartbeats.append(True) or forward())
    with flaky.lock(key, ttl=9) as lease:
        assert heartbeats and lease.remaining < 9


def test_wrong_arguments_and_a_server_that_is_not_there(rf: redfence.Client) -> None:
    with pytest.raises(redfence.Rejected, match="empty"):
        rf.acquire("")
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        with redfence.Client(f"http://127.0.0.1:{refusing.getsockname()[1]}") as nobody:
            with pytest.raises(redfence.Unavailable):
                nobody.acquire("r")
