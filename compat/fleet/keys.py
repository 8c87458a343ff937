"""Both builds respect what a store keeps beside a key's value: priorities, marks and removal notes."""

import json
from typing import Any

import httpx
import pytest
from released.marks import since

from .processes import Client, under_new_lease, wait_until

pytestmark = pytest.mark.long

Servers = tuple[httpx.Client, httpx.Client]


def held_keys(http: httpx.Client) -> dict[str, Any]:
    return {held["key"]: held for held in http.get("/v1/overview").raise_for_status().json()["held_keys"]}


@since("0.7.0")
def test_priorities_are_renewed_and_ended_by_the_other_release(servers: Servers) -> None:
    def turns(http: httpx.Client, method: str, name: str, *keys: str) -> httpx.Response:
        headers = {"redfence-turn": name, "redfence-priority-ms": "10000", "redfence-wait-ms": "100"}
        return http.request(method, "/v1/turns", json={"keys": keys}, headers=headers)

    def ms_left() -> int:
        return int(held_keys(one)["a"]["ms_left"])

    one, other = servers
    turns(one, "POST", "slow", "a", "b").raise_for_status()
    assert turns(other, "POST", "quick", "b", "c").json()["code"] == "contended"
    assert {key: held["by"] for key, held in held_keys(other).items()} == {"a": "priority", "b": "priority"}

    wait_until(lambda: ms_left() < 8000)
    before = ms_left()
    turns(other, "PUT", "slow", "a", "b").raise_for_status()
    wait_until(lambda: ms_left() > before)

    body = {"expected": {"a": 0, "b": 0}, "set": {"a": "slow", "b": "slow"}}
    other.post("/v1/transactions", json=body, headers={"redfence-turn": "slow"}).raise_for_status()
    turns(one, "POST", "quick", "b", "c").raise_for_status()


@since("0.7.0")
def test_a_reservation_is_shown_and_ended_by_the_other_release(servers: Servers) -> None:
    one, other = servers
    in_turn = {**under_new_lease(one, "plan"), "redfence-turn": "locked", "redfence-renews": "true"}
    one.get("/v1/memory/plan", headers={**in_turn, "redfence-reserve": "true"})
    wait_until(lambda: "plan" in held_keys(other))
    assert held_keys(other)["plan"]["by"] == "reservation"
    other.delete("/v1/turns/plan", headers=in_turn).raise_for_status()
    unlocked = {"if-none-match": "*", "redfence-wait-ms": "100"}
    one.put("/v1/memory/plan", content="unlocked", headers=unlocked).raise_for_status()


@since("0.7.0")
def test_the_marks_of_many_locks_fence_their_holders_in_the_other_release(servers: Servers) -> None:
    # PostgreSQL keeps 16 marks in the key's row, and moves the others to a table.
    one, other = servers
    holders = [under_new_lease(one, f"orders/{order}") for order in range(40)]
    for order, held in enumerate(holders):
        one.put("/v1/memory/total", content=str(order), headers=held).raise_for_status()
    for order, held in enumerate(holders[:-1]):
        refusal = other.put("/v1/memory/total", content="outdated", headers=held)
        assert (refusal.status_code, refusal.json()["code"]) == (409, "fenced"), order
    # Those refusals have displaced the last writer's mark, which must still be current.
    one.put("/v1/memory/total", content="last", headers=holders[-1]).raise_for_status()
    assert other.get("/v1/memory/total").text == "last"


@since("0.7.0")
def test_the_keys_that_one_release_has_noted_are_forgotten_by_the_other(
    clients: tuple[Client, Client], servers: Servers, store: str
) -> None:
    def write_and_remove(session: str) -> None:
        servers[0].put(f"/v1/memory/sessions%2F{session}", content="session").raise_for_status()
        servers[0].delete(f"/v1/memory/sessions%2F{session}").raise_for_status()

    def forget(client: Client, removed_for: str) -> tuple[int, int, int]:
        options = ("--prefix=sessions/", f"--removed-for={removed_for}", f"--store={store}", "--json")
        report = json.loads(client.run("memory", "forget-removed", *options).stdout)
        return report["forgotten"], report["skipped"], report["noted"]

    one, other = clients
    write_and_remove("ended")
    write_and_remove("reused")
    assert forget(one, "1h") == (0, 0, 2)
    write_and_remove("reused")
    assert forget(other, "1h") == (0, 0, 0)
    assert forget(other, "1ms") == (1, 1, 1)
