"""Each check of the soak rejects a history that the others accept, and excuses it only under the manual's condition."""

from dataclasses import replace
from math import inf

import pytest
from soak import judge
from soak.history import Call, History
from soak.plan import RESERVE


def history_with(*calls, **found):
    """A correct history with these further calls, which replace those with the same ID. The faults end at 100 s."""
    known = {call.id or number: call for number, call in enumerate([UPDATE, ADD, RUN, RESULT, LOOP, *calls])}
    ordered = dict(sorted(known.items(), key=lambda item: item[1].begin))
    updates = [call for call in ordered.values() if call.kind == "update" and call.outcome == "ok"]
    values = {key: [call.mark for call in updates if key in call.keys] for key in ("plan", "notes", "results")}
    correct = History(ordered, healed=100, calm=112, stopped=300, values=values, charged=5)
    return replace(correct, **found | {"values": values | found.get("values", {})})


def fault(name, begin, end, client=""):
    return Call(kind="fault", name=name, client=client, begin=begin, end=end)


def failure(task, begin):
    return replace(RUN, id="", name=task, begin=begin, end=begin + 0.1, outcome="refused", cost=0)


UPDATE = Call("update", "update", "agent", "plain", 120, 121, "ok", keys=["plan"], mark="u", runs=1)
ADD = Call("add", "add", "", "quick-0", 120, 120, "ok")
RUN = Call("run", "run", "worker", "quick-0", 150, 151, "ok", attempt=1, cost=5)
RESULT = Call("result", "update", "worker", "quick-0", 151, 152, "ok", keys=["results"], mark="r", runs=1)
LOOP = Call("loop", "loop", "agent", "plain0", 120, 121, "ok")
HOLD = Call("", "hold", "agent", "jobs/1", 10, 20, "ok", granted=10, left=11, deadline=13)
LOSS = replace(HOLD, outcome="refused", is_loss=True, ttl=10, error="LeaseLost: (not_held)")
LATER = [replace(UPDATE, id="", mark=f"{n}", begin=121 + n, end=122 + n, seconds=1) for n in range(31)]
LEADER = replace(UPDATE, id="", mark="l", name="leader", lease="scheduler")
SIGNALLED = [replace(failure("quick-0", 10), client="old"), fault("terminate_client", 10.05, 12, "old")]
SECOND_ATTEMPT = replace(RUN, attempt=2)
RETRIES = [failure(f"failing-{n}", 119 + n / 10) for n in range(7)]
EARLIER = [*(failure(run.name, 1) for run in RETRIES), replace(RESULT, id="", name="", mark="e", begin=3, end=4)]
KILL = fault("kill_server", 15, 16)
PAUSE = fault("pause_client", 11, 19, "agent")
UNKNOWN = replace(UPDATE, outcome="unknown", keys=["plan", "notes"])
APPLIED = {"values": {"plan": ["u"]}}

# The check; the calls and the final state of a wrong history; further calls that excuse it, if there are any.
CASES = {
    "lost": (judge.updates_are_applied_once, [], {"values": {"plan": []}}, None),
    "doubled": (judge.updates_are_applied_once, [], {"values": {"plan": ["u", "u"]}}, None),
    "refused": (judge.updates_are_applied_once, [replace(UPDATE, outcome="refused")], APPLIED, None),
    "half": (judge.updates_are_applied_once, [UNKNOWN], APPLIED, None),
    "no result": (judge.tasks_have_one_result, [replace(RESULT, outcome="refused")], {}, None),
    "two results": (judge.tasks_have_one_result, [replace(RESULT, id="", mark="s")], {}, None),
    "two holders": (judge.leases_exclude_each_other, [HOLD, HOLD], {}, None),
    "three permits": (judge.leases_exclude_each_other, [replace(HOLD, name="permits")] * 3, {}, None),
    "loss": (judge.losses_are_true, [LOSS, fault("pause_server", 9, 20)], {}, [fault("restart_node", 12, 13)]),
    "loss after the deadline": (judge.losses_are_true, [replace(LOSS, ttl=3), fault("restart_node", 12, 13)], {}, None),
    "late loss": (judge.losses_are_true, [LOSS, replace(PAUSE, client="other")], {}, [PAUSE]),
    "held": (judge.released_locks_are_free, [HOLD, fault("cut_nodes", 10, 13)], {"held_locks": {"jobs/1"}}, [KILL]),
    "hung": (judge.calls_end, [replace(UNKNOWN, end=inf)], {}, [replace(KILL, name="kill_client", client="agent")]),
    "busy": (judge.calls_end, [replace(UPDATE, end=180, outcome="refused", error="Busy")], {}, None),
    "stall": (judge.free_locks_are_granted, [replace(HOLD, granted=125, left=126, end=126)], {}, None),
    "overtaken": (judge.calls_end, [replace(UPDATE, end=160), *LATER], {}, None),
    "only errors": (judge.unserved, [replace(LOOP, outcome="refused")], {}, None),
    "crash": (judge.clients_do_not_crash, [Call(kind="crash", client="agent", begin=15)], {}, None),
    "idle": (judge.workers_are_not_idle, RETRIES[:2], {}, RETRIES[2:]),
    "idle after retries": (judge.workers_are_not_idle, [*EARLIER, *RETRIES], {}, None),
    "runs": (judge.update_runs_are_bounded, [replace(UPDATE, runs=6)], {}, [LEADER]),
    "runs of a task": (judge.task_runs_are_bounded, [failure("quick-0", 149)], {}, None),
    "attempt": (judge.signals_use_no_attempt, [*SIGNALLED, SECOND_ATTEMPT], {}, [KILL]),
    "free run": (judge.charges_match_costs, [replace(RUN, is_unpriced=True)], {}, None),
    "overcharged": (judge.charges_match_costs, [], {"charged": RESERVE}, [KILL]),
}


def rejecting(history):
    return [check for check in judge.CHECKS if any(check(history))]


def test_a_correct_history_passes():
    expired = replace(LOSS, begin=1, granted=1, left=15, deadline=15)
    assert judge.report(history_with(HOLD, expired)) == []


def test_every_check_has_a_wrong_history():
    assert {check for check, *_ in CASES.values()} == set(judge.CHECKS)


@pytest.mark.parametrize("case", CASES)
def test_only_one_check_rejects_a_wrong_history(case):
    check, calls, found, excuse = CASES[case]
    assert rejecting(history_with(*calls, **found)) == [check]
    assert judge.report(history_with(*calls, **found))[0].startswith(check.__name__)
    if excuse:
        assert rejecting(history_with(*calls, *excuse, **found)) == []
