"""An update of several keys is all or nothing through servers of both builds, or is refused by one that is too old."""

from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest
from harness.programs import BINARY, CHECKOUT
from released.marks import only, since

import redfence

from .processes import Client, python_client

pytestmark = pytest.mark.long


@only("0.4.0", "0.5.0", "0.6.0")
@pytest.mark.parametrize("idempotency_key", [None, "once"])
def test_an_old_server_is_named_and_writes_no_key(
    old_binary: Path, idempotency_key: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("REDFENCE_BIN", str(old_binary))
    with redfence.local() as rf:
        with pytest.raises(redfence.Unsupported, match="several keys"):
            rf.memory.update_all(["a", "b"], lambda _: {"a": 1, "b": 1}, idempotency_key=idempotency_key)
        assert [rf.memory.read(key).version for key in ("a", "b")] == [0, 0]


def commit(http: httpx.Client, idempotency_key: str, version: int, a: str, b: str) -> httpx.Response:
    body = {"expected": {"a": version, "b": version}, "set": {"a": a, "b": b}}
    return http.post("/v1/transactions", json=body, headers={"idempotency-key": idempotency_key})


@since("0.7.0")
def test_a_transaction_that_is_resent_to_the_other_release_keeps_its_outcome(
    servers: tuple[httpx.Client, httpx.Client],
) -> None:
    one, other = servers
    assert commit(one, "early", 1, "early", "early").status_code == 412
    for http in servers:
        assert commit(http, "resent", 0, "90", "10").json() == {"versions": {"a": 1, "b": 1}}
    assert commit(other, "resent", 0, "80", "20").status_code == 422
    # Its versions are current by now.
    assert commit(other, "early", 1, "early", "early").status_code == 412
    for http in servers:
        stored = [(item["key"], item["value"], item["version"]) for item in http.get("/v1/memory").json()["items"]]
        assert stored == [("a", "90", 1), ("b", "10", 1)]


# Every fourth call updates one of the keys alone, under its lock.
TRANSFERRING_CLIENT = """
import sys, redfence
from concurrent.futures import ThreadPoolExecutor

def transfer(balances):
    return {"a": (balances["a"] or 0) - 1, "b": (balances["b"] or 0) + 1}

def call(number):
    if number % 4:
        rf.memory.update_all(["a", "b"], transfer)
    else:
        rf.memory.update("b", lambda balance: (balance or 0) + 1, lock=True)

with redfence.Client(sys.argv[1]) as rf, ThreadPoolExecutor(2) as pool:
    list(pool.map(call, range(40)))
"""


@since("0.7.0")
def test_transfers_of_both_releases_lose_no_update(
    old: Client, new: Client, old_binary: Path, old_checkout: Path, store: str
) -> None:
    with old.serve(f"--store={store}") as one, new.serve(f"--store={store}") as other, ExitStack() as stack:
        running = []
        for build in ((old_checkout, old_binary), (CHECKOUT, BINARY)):
            for server in (one, other):
                running.append(stack.enter_context(python_client(*build, TRANSFERRING_CLIENT, str(server.base_url))))
                stack.callback(running[-1].kill)
        assert [client.wait() for client in running] == [0] * 4
        for server in (one, other):
            assert [server.get(f"/v1/memory/{key}").json() for key in ("a", "b")] == [-120, 160]
