"""A claim whose reply was lost."""

import pytest

import redfence


def test_a_resent_claim_returns_its_payload(flaky, proxy, key):
    tasks = flaky.tasks(key)
    tasks.add("first", b"payload")
    proxy.lose_response("/claim")
    claim = tasks.claim("worker")
    assert (claim.task, claim.payload, claim.attempt) == ("first", b"payload", 1)


def test_a_claim_that_has_ended_before_it_was_resent_is_not_returned(rf, flaky, proxy, key):
    tasks = flaky.tasks(key)
    for task in ["first", "second"]:
        tasks.add(task, task.encode())
    proxy.lose_response("/claim", meanwhile=lambda: rf.tasks(key).cancel("first"))
    claim = tasks.claim("worker")
    assert (claim.task, claim.payload) == ("second", b"second")


def test_a_repeated_claim_of_a_completed_task_has_no_payload(rf, key):
    tasks = rf.tasks(key)
    tasks.add("first", b"payload")
    tasks.claim("worker", idempotency_key="call").complete()
    again = tasks.claim("worker", idempotency_key="call")
    assert (again.task, again.held) == ("first", False)
    with pytest.raises(redfence.StaleClaim):
        print(again.payload)
