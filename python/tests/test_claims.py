"""Claims as leases, delays, and budget overruns."""

import asyncio
import copy
import math
import re
import subprocess
import sys
from pathlib import Path

import pytest
from support import LIMIT, eventually, hasten, renewed

import redfence

HOUR = 3600


@pytest.fixture
def tasks(rf, key):
    tasks = rf.tasks(key)
    tasks.add("t", "work")
    return tasks


def take_over(tasks, claim):
    """Gives the task to a successor without the knowledge of `claim`."""
    tasks.transport.call("DELETE", f"/v1/leases/{claim.id}")
    return tasks.claim("successor", HOUR)


def until(tasks):
    [task] = tasks.list_open()
    return task.claimed_until


def test_a_block_renews_its_claim_and_completes_the_task(tasks):
    with tasks.claim("w", HOUR) as claim:
        before = until(tasks)
        renewed(claim)
        assert until(tasks) > before and claim.held and claim.payload == b"work"
        with pytest.raises(redfence.Rejected), claim:
            pass
    assert (claim.lost_reason, tasks.open_tasks()) == ("released", 0)
    claim.complete()


def test_heartbeats_start_by_themselves_and_only_in_a_block(tasks):
    plain = tasks.claim("plain", 0.05)
    assert plain.lost(LIMIT) == "expired"
    with tasks.claim("w", 4, wait=None) as claim:
        before = until(tasks)
        eventually(lambda: until(tasks) > before)
        assert claim.number == 2
    assert tasks.claim("w", wait=0.05) is None


def test_an_expired_claim_is_good_until_the_task_is_claimed_again(rf, tasks, key):
    claim = tasks.claim("w", 0)
    rf.memory.write(key, 1, lease=claim)
    assert not claim.held
    claim.extend(HOUR)
    assert claim.held and not claim.renew
    copy.copy(claim).complete()
    with pytest.raises(redfence.StaleClaim):
        claim.complete()


def test_no_block_starts_with_a_claim_that_was_taken_over(tasks):
    expired = tasks.claim("w", 0)
    take_over(tasks, tasks.claim("w", HOUR, idempotency_key="call"))
    for claim in (expired, tasks.claim("w", HOUR, idempotency_key="call")):
        with pytest.raises(redfence.ClaimLost), claim:
            pytest.fail("the block ran")


def test_an_exception_gives_the_task_back_and_a_decision_stands(tasks):
    with pytest.raises(ZeroDivisionError), tasks.claim("w", HOUR):
        raise ZeroDivisionError
    with tasks.claim("w", HOUR) as claim:
        claim.give_back(delay=HOUR)
    tasks.add("u", delay=HOUR)
    assert tasks.claim("w") is None
    assert [(task.claims, bool(task.delayed_until)) for task in tasks.list_open()] == [(2, True), (0, True)]


def test_a_failed_attempt_to_give_back_does_not_complete_the_task(tasks):
    with tasks.claim("w", HOUR) as claim, pytest.raises(redfence.Rejected):
        claim.give_back(delay=-1)
    with pytest.raises(redfence.Rejected), tasks.claim("w", HOUR) as claim:
        claim.give_back(delay=-1)
    with pytest.raises(redfence.Rejected), tasks.claim("w", HOUR) as claim:
        claim.give_back(idempotency_key="k" * 1000)
    assert tasks.claim("w").number == 4


def test_a_repeated_claim_is_extended_or_known_to_have_ended(tasks):
    first = tasks.claim("w", HOUR, idempotency_key="call")
    before = until(tasks)
    eventually(lambda: tasks.claim("w", HOUR, idempotency_key="call").held and until(tasks) > before)
    first.complete(idempotency_key="done")
    repeated = tasks.claim("w", HOUR, idempotency_key="call")
    assert (repeated.number, repeated.held, repeated.lost_reason) == (1, False, "stale")
    repeated.complete(idempotency_key="done")


def test_arguments_of_the_wrong_type_are_explained(rf, tasks, key):
    with pytest.raises(TypeError, match="payload must be str or bytes, not dict"):
        tasks.add("u", {"a": 1})
    claim = tasks.claim("w", HOUR)
    for lease in (claim.id, (claim, claim.id)):
        with pytest.raises(TypeError, match="not its ID"):
            rf.memory.write(key, 1, lease=lease)
        with pytest.raises(TypeError, match="not its ID"):
            rf.memory.update(key, lambda _: 1, lease=lease)


def test_the_advice_of_budget_errors_works(rf, key):
    budget = rf.budget(key)
    budget.open(100)
    assert budget.reserve(100).settle(400).spent == 400
    rf.memory.write(key, ["a"])
    for call in (budget.account, lambda: budget.open(1)):
        with pytest.raises(redfence.RedfenceError, match=f"{re.escape(key)}.*delete the value"):
            call()
    rf.memory.remove(key)
    assert budget.open(5).available == 5


def test_a_loss_is_signalled_and_completes_nothing(tasks):
    with pytest.raises(redfence.ClaimLost) as lost, tasks.claim("w", HOUR) as claim:
        successor = take_over(tasks, claim)
        hasten(claim)
        assert claim.lost(LIMIT) == "stale"
    assert isinstance(lost.value, redfence.StaleClaim) and isinstance(lost.value, redfence.LeaseLost)
    successor.give_back()
    with pytest.raises(redfence.ClaimLost, match="max_hold"), tasks.claim("w", HOUR, max_hold=0.05) as claim:
        claim.lost(LIMIT)
    with pytest.raises(redfence.ClaimLost, match="max_hold"):
        claim.check()
    assert tasks.open_tasks() == 1


def test_every_kind_of_write_is_refused_once_a_successor_has_the_task(rf, tasks, key):
    memory, slow = rf.memory, tasks.claim("slow", HOUR)
    assert memory.update(key, lambda _: ["slow"], lease=slow) == ["slow"]
    successor = take_over(tasks, slow)
    with rf.lock(f"{key}/lock") as lease:
        for late in [
            lambda: memory.write(key, "late", lease=slow),
            lambda: memory.write(key, "late", lease=(lease, slow), ttl=HOUR),
            lambda: memory.remove(key, lease=slow),
            lambda: memory.update(key, pytest.fail, lease=slow),
            lambda: memory.update(key, pytest.fail, lease=slow, lock=True),
            lambda: memory.get_or_fill(f"{key}/new", pytest.fail, lease=slow),
        ]:
            with pytest.raises(redfence.ClaimLost):
                late()
    assert (slow.lost_reason, memory.get(key)) == ("stale", ["slow"])
    assert memory.update(key, lambda old: [*old, rf.locked(key)], lease=successor, lock=True) == ["slow", True]
    assert memory.get_or_fill(f"{key}/new", lambda: rf.locked(f"{key}/new"), lease=successor) is True

    with pytest.raises(redfence.ClaimLost):
        memory.update(key, lambda _: [take_over(tasks, successor).number], lease=successor)
    assert memory.get(key) == ["slow", True]


def test_a_resent_write_has_a_known_outcome_after_a_takeover(flaky, proxy, tasks, key):
    claim, successors = tasks.claim("w", HOUR), []
    proxy.lose_response("PUT", meanwhile=lambda: successors.append(take_over(tasks, claim)))
    assert flaky.memory.write(key, "applied", lease=claim) == 1
    proxy.once("PUT", lambda _: take_over(tasks, successors[0]) and b"")
    with pytest.raises(redfence.ClaimLost):
        flaky.memory.write(key, "never sent", lease=successors[0])


def test_a_heartbeat_behind_the_completion_is_not_a_loss(flaky, proxy, tasks, key):
    with flaky.tasks(key).claim("w", HOUR) as claim:
        proxy.lose_response("/complete", meanwhile=lambda: eventually(lambda: not claim.held or hasten(claim)))
    assert (claim.lost_reason, tasks.open_tasks()) == ("released", 0)


@pytest.mark.parametrize("options", [{"wait": -1}, {"max_hold": math.nan}, {"wait": 1, "idempotency_key": "k"}])
def test_bad_options_claim_nothing(tasks, options):
    with pytest.raises(redfence.Rejected):
        tasks.claim("w", **options)
    assert tasks.claim("w").number == 1


@pytest.mark.anyio
async def test_an_async_block_is_cancelled_by_a_loss(arf, tasks, key):
    with pytest.raises(redfence.ClaimLost):
        async with arf.tasks(key).claim("w", HOUR) as claim:
            successor = take_over(tasks, claim)
            hasten(claim)
            await asyncio.sleep(LIMIT)
            pytest.fail("the block went on")
    successor.give_back()
    async with await asyncio.create_task(arf.tasks(key).claim("w", HOUR)) as claim:
        renewed(claim)
        await arf.memory.write(key, 1, lease=claim)
        await claim.complete()
        assert await arf.memory.get(key) == 1
    async with arf.tasks(key).claim("w") as claim:
        assert claim is None


def test_an_overrun_can_be_recorded(rf, key):
    budget = rf.budget(key)
    budget.open(450)
    with budget.reserve(100) as reservation:
        assert reservation.settle(400, in_full=True).spent == 400
    with pytest.raises(redfence.Exceeded) as exceeded:
        budget.reserve(100)
    assert exceeded.value.available == 50


def test_the_documented_example_prints_what_it_says(tmp_path, monkeypatch):
    page = (Path(__file__).parents[2] / "docs/guides/tasks.md").read_text()
    [example, _] = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    for variable in ("HOME", "XDG_STATE_HOME", "XDG_DATA_HOME"):
        monkeypatch.setenv(variable, str(tmp_path))
    ran = subprocess.run([sys.executable, "-c", example], capture_output=True, text=True, timeout=LIMIT)
    assert ran.stdout == example.rpartition("# ")[2], ran
