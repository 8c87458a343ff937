"""The server records the reads of a claim, for clients that state no version."""

import sqlite3
from contextlib import closing

import pytest

import redfence
from redfence._sync.transport import path


class Claim:
    """A claim of a client that only passes its lease ID."""

    def __init__(self, rf, key, task):
        self.call = rf.transport.call
        self.key = key
        rf.tasks(key).add(task)
        body = {"holder": "test", "claim_ms": 60_000, "lease": True}
        claimed = self.call("POST", path("tasks", key, "claim"), json=body).json()
        self.id = claimed["lease_id"]
        self.names = {"task": task, "number": claimed["number"]}

    def read(self, **headers):
        self.call("GET", path("memory", self.key), headers={"redfence-lease": self.id, **headers})

    def write(self, **headers):
        headers = {"redfence-lease": self.id, **headers}
        return self.call("PUT", path("memory", self.key), content=b"1", headers=headers).json()["version"]

    def end(self, how, **more):
        if how == "release":
            return self.call("DELETE", f"/v1/leases/{self.id}")
        return self.call("POST", path("tasks", self.key, how), json={**self.names, **more})


@pytest.fixture
def claim(rf, key):
    rf.memory.write(key, 0)
    return Claim(rf, key, "first")


def test_of_two_claims_that_have_read_only_one_may_write(rf, key, claim):
    other = Claim(rf, key, "second")
    claim.read()
    other.read()
    assert [claim.write(), claim.write()] == [2, 3]
    with pytest.raises(redfence.Conflict):
        other.write()
    with pytest.raises(redfence.Conflict):
        other.end("results", results=[{"key": key, "value": "2"}])
    other.read()
    other.end("results", results=[{"key": key, "value": "2"}])
    assert rf.memory.get(key) == 2


def test_a_stated_version_overrides_the_record(rf, key, claim):
    claim.read()
    rf.memory.write(key, "other")
    assert claim.write(**{"redfence-read-version": "2"}) == 3


def test_a_conditional_write_of_the_claim_advances_the_record(rf, key, claim):
    claim.read()
    claim.write(**{"if-match": '"1"'})
    body = {"expected": {key: 2}, "set": {key: "1"}}
    claim.call("POST", path("transactions"), json=body, headers={"redfence-lease": claim.id})
    assert claim.write() == 4


def test_a_read_with_a_turn_is_not_recorded(rf, key, claim):
    claim.read(**{"redfence-turn": "update"})
    rf.memory.write(key, "other")
    assert claim.write() == 3


def test_a_late_copy_of_a_refused_write_finds_no_newer_record(rf, key, claim):
    claim.read()
    rf.memory.write(key, "other")
    for _ in range(2):
        with pytest.raises(redfence.Conflict):
            claim.write(**{"idempotency-key": "stale"})
        claim.read()


@pytest.mark.parametrize("how", ["complete", "results", "give-back", "release"])
def test_the_records_end_with_the_claim(rf, key, claim, store_url, how):
    def count():
        with closing(sqlite3.connect(store_url.removeprefix("sqlite:"))) as store:
            return sum("reads/" in name and key in name for [name] in store.execute("SELECT key FROM entry"))

    claim.read()
    assert count() > 0
    claim.end(how, **({"results": []} if how == "results" else {}))
    assert count() == 0
