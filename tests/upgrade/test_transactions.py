"""A transaction that a release's server has answered gets the same answer when it is sent again."""

import httpx
import pytest
from harness.releases import since
from program import PATIENT, TIMEOUT, next_document


@pytest.fixture
def http(program, store):
    with (
        program.start("serve", "--embedded=3", f"--store={store}", "--listen=127.0.0.1:0", "--json", PATIENT) as server,
        httpx.Client(base_url=next_document(server)["url"], timeout=TIMEOUT, trust_env=False) as client,
    ):
        yield client


def commit(http, idempotency_key, version, values):
    body = {"expected": {"accounts/a": version, "accounts/b": version}, "set": values}
    return http.post("/v1/transactions", json=body, headers={"idempotency-key": idempotency_key})


def accounts(http):
    found = http.post("/v1/search", json={"prefix": "accounts/"}).raise_for_status().json()
    return [(item["value"], item["version"]) for item in found["items"]]


@since("0.7.0")
def test_an_applied_transaction_is_confirmed_and_a_refused_one_stays_refused(http):
    repeated = commit(http, "transaction-1", 0, {"accounts/a": "90", "accounts/b": "10"})
    assert repeated.json() == {"versions": {"accounts/a": 1, "accounts/b": 1}}
    assert commit(http, "transaction-1", 0, {"accounts/a": "80", "accounts/b": "20"}).status_code == 422
    assert commit(http, "early-1", 1, {"accounts/a": "early"}).status_code == 412
    assert accounts(http) == [("90", 1), ("10", 1)]

    # Only the idempotency key stood in the way.
    commit(http, "early-2", 1, {"accounts/a": "early"}).raise_for_status()
    assert accounts(http) == [("early", 2), ("10", 1)]
