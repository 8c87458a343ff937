"""What a seed draws. Each seed omits some programs and faults, because one kind can hide the effects of another."""

import random
from dataclasses import dataclass

STORES = ["sqlite", "redis", "postgres"]
SHARED_KEYS = ["plan", "notes", "todo"]
FILE = "todo.json"
TOOLS_KEY = "tools"
KEYS = [*SHARED_KEYS, "threads", "results", "ledger", "journal", "tally", TOOLS_KEY]

PERMITS = 2
MAX_HOLD = 4
# Far above the cost of any run.
RESERVE = 1000

# Each is a method of `programs.Agent`, with the numbers of its loops from which a seed chooses.
PROGRAMS = {
    "plain": [0, 1, 2, 6],
    "locked": [0, 3, 6, 6],
    "block": [0, 1, 2],
    "repeated_block": [0, 1, 2],
    "plain_block": [0, 2, 3],
    "plain_block_of_another_name": [0, 2, 3],
    "several": [0, 1, 1],
    "transfer": [0, 0, 1],
    "leader": [0, 1, 2],
    "file": [0, 2],
    "permit": [0, 3],
    "job": [0, 2, 4],
    "parallel_tools": [0, 1, 2],
}

# A worker's function fails these only in their first attempt. It never completes the kind "failing".
FAIL_ONCE = ["raising", "hanging", "unpriced"]
SUCCEED = ["quick", "slow", "command", "revising", "counting"]

# Each is a method of `faults.Faults`.
OF_CLIENTS = ["kill_client", "pause_client", "interrupt_client", "terminate_client"]
OF_SERVERS = ["kill_server", "terminate_server", "pause_server", "late_replies", "lost_replies"]
OF_NODES = ["restart_node", "cut_nodes", "late_node_replies", "lost_store_replies", "kill_store", "fail_over_store"]


@dataclass
class Plan:
    store: str
    node_timeout: str
    clients: dict[str, dict]
    tasks: list[dict]
    # Each list is a sequence of faults, and the lists run at the same time.
    faults: list[list[dict]]
    calm_seconds: float
    last_node: int


def draw(seed, seconds, has_faults=True):
    """Faults take the first half of `seconds`."""
    rng = random.Random(seed)
    slow = min(rng.choice([1, 2]), seconds / 30)
    loops = [_loop(rng, name, n, slow) for name, counts in PROGRAMS.items() for n in range(rng.choice(counts))]
    rng.shuffle(loops)
    clients = {f"agent{n}": {"is_async": n % 2 == 1, "loops": loops[n::4]} for n in range(4) if loops[n::4]}
    for number in range(rng.choice([1, 2])):
        options = {"concurrency": rng.choice([None, 1, 2, 4]), "grace": rng.choice([0, 3])}
        clients[f"worker{number}"] = {"is_async": rng.random() < 0.4, "options": options}
    tasks = _tasks(rng, seconds, slow)
    faults = [_faults(rng, names, seconds / 2, clients) for names in (OF_CLIENTS, OF_SERVERS + OF_NODES) if has_faults]
    return Plan(STORES[seed % 3], rng.choice(["500ms", "2s"]), clients, tasks, faults, seconds / 2, rng.randrange(3))


def _loop(rng, program, number, slow):
    loop = {"name": f"{program}{number}", "program": program, "keys": [SHARED_KEYS[number % 3]], "pause": 0.2}
    loop.update(ttl=rng.choice([3, 10]))
    loop.update(seconds=rng.choice([0, slow, slow, slow]), raises=rng.choice([0] * 8 + [0.2] * 3 + [1]))
    if program in ("several", "transfer"):
        loop.update(keys=rng.sample(SHARED_KEYS, rng.choice([2, 3, 3])), pause=slow)
    # A write under a lease waits for no priority, so the manual promises nothing beside frequent ones.
    if program in ("block", "repeated_block", "leader"):
        loop.update(keys=[rng.choice(SHARED_KEYS)], pause=5 * slow)
    if program in ("block", "repeated_block") and rng.random() < 0.7:
        loop.update(keys=["threads"], pause=0.2)
    if program in ("permit", "job"):
        loop.update(seconds=rng.choice([0.1, 0.5, slow]))
    if program == "job":
        # Longer than a seed, so that no expiry frees a lock that was released.
        loop.update(ttl=280)
    return loop


def _tasks(rng, seconds, slow):
    kinds = ["quick", *_some(rng, SUCCEED + FAIL_ONCE)]
    shared = rng.choice([0, 0.06])
    tasks = []
    at = 0
    # The run stops adding them before this.
    while at < 2 * seconds:
        batch = rng.choices(kinds, k=rng.randint(1, 5))
        if not tasks:
            batch += ["failing", "quick"] * rng.choice([0, 2, 6])
        for kind in batch:
            keys = SHARED_KEYS if rng.random() < shared else []
            task = {"name": f"{kind}-{len(tasks)}", "kind": kind, "at": at, "cost": rng.randint(1, 9)}
            tasks.append(task | {"seconds": slow, "keys": ["results", *keys], "key": rng.choice(SHARED_KEYS)})
        at += rng.uniform(1, 6) * slow
    return tasks


def _faults(rng, names, seconds, clients):
    names = _some(rng, names)
    workers = [name for name in clients if name.startswith("worker")]
    faults = []
    while names and sum(fault["after"] + fault["seconds"] for fault in faults) < seconds:
        name = rng.choice(names)
        target = rng.choice(rng.choice([workers, list(clients)])) if name in OF_CLIENTS else rng.randrange(6)
        length = rng.choice([1, 5, 12] if name.startswith("pause") else [0.5, 1, 3])
        faults.append({"name": name, "target": target, "after": rng.uniform(0.5, 4), "seconds": length})
    return faults


def _some(rng, names):
    return [name for name in names if rng.random() < 0.5]
