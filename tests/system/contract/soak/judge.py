"""The manual's promises. Each check yields a message and the calls that show it. Comments quote the conditions."""

from collections import Counter, defaultdict
from math import inf

from soak.plan import FAIL_ONCE, MAX_HOLD, OF_CLIENTS, PERMITS, RESERVE, SHARED_KEYS

MAX_RUNS = 5
# Later calls with a slow function that may end before a call, on one of its keys or its lock.
MAX_OVERTAKEN = 30
# Seconds for a call after the faults. An update that falls back can wait for its locks for 30 s at a time.
DEADLINE = 90
# A call that gives up as `Busy` after this long has used most of its default wait.
LONG_WAIT = 50
# Seconds for a worker to find a task, and for a waiter to get a free lock.
IDLE = 10
# For this long after a fault, a client or server can still be repeating a request.
RETRIES = 15

SIGNALS = ["interrupt_client", "terminate_client"]
ENDS = ["kill_client", *SIGNALS]


def updates_are_applied_once(history):
    """Nothing is lost, and a refused update was not applied. An unknown one is applied to all its keys or to none."""
    counts = {key: Counter(marks) for key, marks in history.values.items()}
    for mark, calls in _grouped(history.of("update"), "mark").items():
        outcomes = {call.outcome for call in calls}
        allowed = [{1}] if "ok" in outcomes else [{0}, {1}] if "unknown" in outcomes else [{0}]
        found = {key: counts.get(key, Counter())[mark] for key in calls[0].keys}
        if set(found.values()) not in allowed:
            yield f"an update whose outcome is {'/'.join(sorted(outcomes))} was applied {found} times", calls


def tasks_have_one_result(history):
    results = Counter(call.name for call in history.of("update") if call.mark in history.values.get("results", []))
    # After another failure, the run does not wait for the remaining tasks.
    expected = (0, 1) if any(progress(history)) else (1,)
    for add in _healthy(history):
        if results[add.name] not in expected:
            yield f"a healthy task has {results[add.name]} results", [add, *_runs(history, add.name)]


def leases_exclude_each_other(history):
    for name, holds in _grouped(history.of("hold"), "name").items():
        valid = []
        for hold in sorted((each for each in holds if each.granted < each.deadline), key=lambda each: each.granted):
            valid = [other for other in valid if hold.granted < other.left < other.deadline] + [hold]
            if len(valid) > (PERMITS if name == "permits" else 1):
                yield "too many leases were valid at once", valid


def losses_are_true(history):
    for hold in history.of("hold"):
        if not hold.is_loss or hold.deadline <= hold.left:
            continue
        # "A release reports not_held only if the lease had ended before it": a paused client begins it later.
        is_late = history.faults(hold.left, hold.end, "pause_client", client=hold.client) and hold.deadline < hold.end
        # "Undisturbed releases": no node rejoins.
        meets_rejoin = history.faults(hold.left, hold.end, "restart_node")
        # Even then, "a not_held that arrives after the deadline becomes unknown".
        if not (is_late or (meets_rejoin and hold.end < hold.left + hold.ttl)):
            yield "a block that ended with a valid lease reported its loss", [hold]


def released_locks_are_free(history):
    for hold in released_jobs(history):
        # "Delivered releases": the owner, here the client and then its server, runs until the nodes have the release.
        is_cut_off = history.faults(hold.left, hold.end, "lost_replies", *SIGNALS, client=hold.client)
        until = max([hold.end, *(fault.end for fault in history.faults(hold.left, hold.end, client=hold.client))])
        server_ended = history.faults(hold.left, until + RETRIES, "kill_server", "terminate_server")
        if hold.name in history.held_locks and not (is_cut_off or server_ended):
            yield "a released lock is still held", [hold]


def free_locks_are_granted(history):
    """Updates take the locks of the shared keys too, and the history does not show when."""
    holds = [hold for hold in history.of("hold") if hold.name not in SHARED_KEYS and hold.left < inf]
    for same_lock in _grouped(holds, "name").values():
        free = history.calm
        for hold in sorted(same_lock, key=lambda each: each.granted):
            if (wait := hold.granted - max(free, hold.begin)) > IDLE:
                yield f"a lock had a waiter and no holder for {wait:.0f} s", [hold]
            free = max(free, hold.left)


def calls_end(history):
    calls = _owed(history)
    slow = [call for call in history.of("update", "hold") if call.seconds >= 0.5 and call.outcome == "ok"]
    for call in calls:
        begin = max(call.begin, history.healed)
        end = min(call.end, call.granted, history.stopped)
        if end - begin > (LONG_WAIT if call.error.startswith("Busy") else DEADLINE):
            yield f"a call was not served within {end - begin:.0f} s without faults", [call]
        elif end - begin > IDLE:
            later = [each for each in slow if max(begin, history.calm) < each.begin and each.end < end]
            counts = Counter(name for each in later if each.kind == call.kind for name in each.keys or [each.name])
            if (most := max(counts[name] for name in call.keys or [call.name])) > MAX_OVERTAKEN:
                yield f"{most} later calls with slow functions ended first", [call]


def unserved(history):
    """Ending with an error is not enough."""
    for calls in _grouped(history.of("loop"), "name").values():
        if not any(call.outcome == "ok" and call.end > history.calm for call in calls):
            yield "a program had no success after the faults", calls[-3:]


def clients_do_not_crash(history):
    for crash in history.of("crash"):
        yield "a client has crashed, or has not stopped", [crash]


def workers_are_not_idle(history):
    first_runs = {run.name: run.begin for run in reversed(history.of("run"))}
    waits = [(add, min(first_runs.get(add.name, inf), history.stopped)) for add in _healthy(history)]
    for client, calls in _grouped(history.of("run", "update"), "client").items():
        if not client.startswith("worker") or history.faults(0, inf, *ENDS, client=client):
            continue
        for begin, end, last in _idle_times(calls, history.stopped):
            for add, claimed in waits:
                if (idle := min(end, claimed) - max(begin, add.end, history.calm)) > IDLE:
                    yield f"{client} was idle for {idle:.0f} s beside a healthy task", [last, add]
                    break


def _idle_times(calls, stopped):
    """When one worker process did nothing, apart from the pauses under "Outages and hung calls", and its last call."""
    runs = [call for call in calls if call.kind == "run"]
    completions = [call.end for call in calls if "results" in call.keys and call.outcome == "ok"]
    failures = [(min(run.end, run.begin + MAX_HOLD), run.name) for run in runs if run.outcome != "ok" or _hangs(run)]
    failures += [(call.end, call.name) for call in calls if "results" in call.keys and call.outcome != "ok"]
    busy_until = 0
    for call, following in zip(calls, [each.begin for each in calls[1:]] + [stopped], strict=True):
        # The worker replaces a function at max_hold, or else is busy until it returns.
        is_replaced = call.hangs or (call.kind == "run" and _hangs(call))
        busy_until = max(busy_until, min(call.end, call.begin + MAX_HOLD) if is_replaced else call.end)
        if following - busy_until > IDLE:
            completed = max((end for end in completions if end <= busy_until), default=0)
            # "A failure neither counts nor pauses if that task also failed before this call last completed any task."
            known = {name for end, name in failures if end <= completed}
            counted = {name for end, name in failures if end <= busy_until} - known
            yield busy_until + (min(2 ** (len(counted) - 2), 60) if len(counted) > 1 else 0), following, call


def update_runs_are_bounded(history):
    leased = [call for call in history.of("update") if call.lease and call.outcome != "refused"]
    for call in history.of("update"):
        # The bound needs the keys' locks, and the client warns if it goes on without them.
        if call.begin < history.calm or call.runs <= MAX_RUNS or call.missed_locks:
            continue
        # "A write under a lock's lease does not wait", so each can cause a run, unless the update takes that lock.
        own_locks = call.keys if call.lease or call.name == "locked" or len(call.keys) > 1 else []
        others = [each for each in leased if each is not call and each.lease not in own_locks]
        overtaking = [each for each in others if each.keys[0] in call.keys and each.overlaps(call.begin, call.end)]
        if call.runs > MAX_RUNS + len(overtaking):
            yield f"an update ran its function {call.runs} times", [call, *overtaking]


def task_runs_are_bounded(history):
    for add in _healthy(history):
        runs = [run for run in _runs(history, add.name) if run.begin > history.calm and not _hangs(run)]
        if len(runs) > (2 if add.name.startswith(tuple(FAIL_ONCE)) else 1):
            results = [call for call in history.of("update") if call.name == add.name]
            yield f"a healthy task ran {len(runs)} times after the faults", [*runs[:2], *results[-2:]]


def signals_use_no_attempt(history):
    for runs in _grouped(history.of("run"), "name").values():
        for run, following in zip(runs, runs[1:], strict=False):
            signals = history.faults(run.begin, run.end, *SIGNALS, client=run.client)
            signals = [each for each in signals if run.begin < each.begin < run.begin + MAX_HOLD - 1]
            if not signals or following.attempt == run.attempt:
                continue
            # A claim that expires uses an attempt: "the worker is killed", or "the server or the store is down".
            others = [each for each in history.faults(run.begin, following.begin) if each.name not in SIGNALS]
            if not any(each.name not in OF_CLIENTS or each.client.startswith("worker") for each in others):
                yield "a run that a signal has ended used an attempt", [run, following]


def charges_match_costs(history):
    """By the table under "Workers". A fault can turn a stated cost into the reservation, also before the run begins."""
    faults = [fault for fault in history.of("fault") if not fault.client.startswith("agent")]
    least = 0
    most = len(faults) * history.concurrency * RESERVE
    for run in history.of("run"):
        # A function that is abandoned at a shutdown can state a cost too late.
        if not history.faults(run.begin, run.end, *ENDS, client=run.client):
            # The claim of a paused worker can expire instead of reaching max_hold.
            is_paused = history.faults(run.begin, run.end, "pause_client", client=run.client)
            least += RESERVE if run.is_unpriced or (run.end - run.begin > MAX_HOLD + 1 and not is_paused) else run.cost
        is_disturbed = any(fault.overlaps(run.begin, run.end + 1) for fault in faults)
        most += RESERVE if run.is_unpriced or _hangs(run) or is_disturbed else run.cost
    if not least <= history.charged <= most:
        unpriced = [run for run in history.of("run") if run.is_unpriced]
        causes = f"runs stated {sum(run.cost for run in history.of('run'))}, and a reservation is {RESERVE}"
        yield f"the budget was charged {history.charged}, and not {least} to {most}; {causes}", unpriced


# These need nothing that the witness finds at the end.
PROGRESS = [calls_end, clients_do_not_crash, workers_are_not_idle, update_runs_are_bounded, task_runs_are_bounded]
CHECKS = [
    *(updates_are_applied_once, tasks_have_one_result, leases_exclude_each_other, losses_are_true),
    *(released_locks_are_free, free_locks_are_granted, unserved, signals_use_no_attempt, charges_match_costs),
    *PROGRESS,
]


def progress(history):
    return (finding for check in PROGRESS for finding in check(history))


def report(history):
    """The first findings of each check, with their calls and the faults around them. Empty if all checks pass."""
    origin = min(call.begin for call in history.calls.values())
    lines = []
    for check in CHECKS:
        findings = list(check(history))
        for message, calls in findings[:2]:
            lines.append(f"{check.__name__} (1 of {len(findings)}): {message}")
            faults = history.faults(calls[0].begin, calls[0].end, client=calls[0].client) if calls else []
            lines += [f"    {call.describe(origin)}" for call in calls[:4] + faults[-4:]]
    return lines and [*lines, f"The faults ended at {history.healed - origin:.2f} s."]


def undecided(history, begun):
    """The calls that had begun by then, and have neither ended nor exceeded their deadline."""
    calls = [call for call in _owed(history) if call.begin < begun and min(call.end, call.granted) == inf]
    return [call for call in calls if history.stopped - max(call.begin, history.healed) <= DEADLINE]


def open_tasks(history):
    results = set(history.values.get("results", []))
    completed = {call.name for call in history.of("update") if call.mark in results}
    return {add.name for add in _healthy(history)} - completed


def released_jobs(history):
    return [hold for hold in history.of("hold") if hold.name.startswith("jobs/") and hold.left <= hold.end < inf]


def _owed(history):
    """The calls that must end. That needs their process, and the return of their function."""
    ended = {fault.client for fault in history.faults(0, inf, *ENDS)}
    return [call for call in history.of("update", "hold") if call.client not in ended and not call.hangs]


def _healthy(history):
    return [add for add in history.of("add") if not add.name.startswith("failing")]


def _runs(history, task):
    return [run for run in history.of("run") if run.name == task]


def _hangs(run):
    """The worker's clock starts a little before the recorded one."""
    return run.end - run.begin > MAX_HOLD - 0.5


def _grouped(calls, field):
    groups = defaultdict(list)
    for call in calls:
        groups[getattr(call, field)].append(call)
    return groups
