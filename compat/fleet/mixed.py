"""Running clients of 0.4.0 and later keep working beside those of this build, on the same nodes and stores."""

import json
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest
from harness.programs import BINARY, CHECKOUT
from interfaces.program import PATIENT, Program
from released.marks import only, since

import redfence

from .processes import HELD, LOST, Client, Node, claim_task, lease, python_client, under_new_lease, wait_until

pytestmark = pytest.mark.long


def restart_each(nodes: list[Node], joiners: tuple[Client, Client]) -> None:
    """Every node loses its data in turn. The clients take turns to rejoin it."""
    for number, node in enumerate(nodes):
        node.crash()
        joiners[number % 2].run("join")


@since("0.4.0")
def test_jobs_of_both_releases_exclude_each_other_through_restarts(
    clients: tuple[Client, Client], nodes: list[Node], tmp_path: Path
) -> None:
    log, counter, stop = (tmp_path / name for name in ("log", "counter", "stop"))
    counter.write_text("0")
    job = 'n=$(cat counter); sleep 0.02; echo $((n + 1)) >counter; echo "$REDFENCE_TOKEN" >>log'
    runs = [0] * 4

    def repeat(worker: int) -> None:
        while not stop.exists():
            clients[worker % 2].run("run", "job", "--ttl=20s", "-c", job)
            runs[worker] += 1

    with ThreadPoolExecutor(len(runs)) as pool:
        workers = [pool.submit(repeat, worker) for worker in range(len(runs))]

        def await_progress() -> None:
            goal = max(runs) + 3
            wait_until(lambda: min(runs) >= goal or any(worker.done() for worker in workers))

        try:
            for number, node in enumerate(nodes * 2):
                await_progress()
                node.crash()
                clients[number % 2].run("join")
            await_progress()
        finally:
            stop.touch()
        for worker in workers:
            worker.result()

    tokens = [int(line) for line in log.read_text().split()]
    assert tokens == sorted(set(tokens))
    assert int(counter.read_text()) == len(tokens) == sum(runs)


@since("0.4.0")
def test_a_running_job_keeps_its_lock_while_the_other_release_rejoins_every_node(
    clients: tuple[Client, Client], nodes: list[Node], tmp_path: Path
) -> None:
    holder, other = clients
    token = tmp_path / "token"

    def expiry() -> float:
        """Moves with each extension."""
        return time.monotonic() + int(nodes[0].ask("PTTL", "job")) / 1000

    job = 'echo "$REDFENCE_TOKEN" >token; until [ -e stop ]; do sleep 0.1; done'
    with holder.program.start("run", "job", "--ttl=10s", "-c", job) as running:
        wait_until(token.exists)
        restart_each(nodes, (other, other))
        copied = expiry()
        wait_until(lambda: expiry() > copied + 1 or running.poll() is not None)
        other.run("acquire", "job", "--nowait", code=HELD)
        (tmp_path / "stop").touch()
        assert running.wait() == 0
    assert other.acquire("job", "--nowait")["token"] > int(token.read_text())


@since("0.4.0")
def test_a_handle_is_extended_released_and_broken_by_the_other_release(
    clients: tuple[Client, Client], nodes: list[Node]
) -> None:
    holder, other = clients
    released, broken = holder.acquire("released"), holder.acquire("broken")
    restart_each(nodes, clients)
    other.run("extend", "released", "--owner", released["owner"], "--ttl=2h")
    other.run("release", "released", "--owner", released["owner"])
    other.run("break", "broken", "--reason=test", "--yes")
    for resource, handle in (("released", released), ("broken", broken)):
        holder.run("extend", resource, "--owner", handle["owner"], code=LOST)
        assert holder.acquire(resource, "--nowait")["token"] > handle["token"]


@since("0.4.0")
def test_servers_of_both_releases_share_leases_and_fence_one_store(
    clients: tuple[Client, Client], tmp_path: Path
) -> None:
    store = f"--store=sqlite:{tmp_path / 'memory.sqlite'}"
    with clients[0].serve(store) as one, clients[1].serve(store) as other:
        first = lease(one, "plan").raise_for_status().json()
        path, under_first = f"/v1/leases/{first['lease_id']}", {"redfence-lease": first["lease_id"]}
        assert lease(other, "plan").status_code == 409
        other.post(f"{path}/heartbeat").raise_for_status()
        other.put("/v1/memory/plan", content="first", headers=under_first).raise_for_status()
        assert other.delete(path).raise_for_status().json()["outcome"] == "released"

        second = lease(other, "plan").raise_for_status().json()
        assert second["token"] > first["token"]
        under_second = {"redfence-lease": second["lease_id"]}
        other.put("/v1/memory/plan", content="second", headers=under_second).raise_for_status()
        assert one.put("/v1/memory/plan", content="late", headers=under_first).status_code in (409, 410)
        assert one.get("/v1/memory/plan").raise_for_status().text == "second"


@since("0.4.0")
def test_readers_leaders_and_delayed_tasks_are_seen_by_the_other_release(
    clients: tuple[Client, Client], tmp_path: Path
) -> None:
    def acquire(http: httpx.Client, resource: str, mode: str, **fields: object) -> httpx.Response:
        return http.post("/v1/leases", json={"resource": resource, "ttl_ms": 300_000, "mode": mode, **fields})

    store = f"--store=sqlite:{tmp_path / 'memory.sqlite'}"
    with clients[0].serve(store) as one, clients[1].serve(store) as other:
        readers = [(http, acquire(http, "catalog", "read").raise_for_status().json()) for http in (other, one)]
        for http, reader in readers:
            assert acquire(other, "catalog", "write").status_code == 409
            http.delete(f"/v1/leases/{reader['lease_id']}").raise_for_status()
        acquire(other, "catalog", "write", wait_ms=30_000).raise_for_status()
        assert acquire(one, "catalog", "read").status_code == 409

        term = acquire(one, "scheduler", "leader", value="first").raise_for_status().json()
        wait_until(lambda: other.get("/v1/leaders/scheduler").json()["leader"])
        leader = other.get("/v1/leaders/scheduler").json()["leader"]
        assert (leader["token"], leader["value"]) == (term["token"], "first")
        assert acquire(other, "scheduler", "leader", value="second").status_code == 409

        for task, delay in (("later", 3_600_000), ("now", 0)):
            one.post("/v1/tasks/jobs", json={"task": task, "payload": "", "delay_ms": delay}).raise_for_status()
        assert claim_task(other).json()["task"] == "now"
        assert claim_task(other).status_code == 204


@pytest.fixture
def old_server(servers: tuple[httpx.Client, httpx.Client], clients: tuple[Client, Client], old: Client) -> httpx.Client:
    return servers[clients.index(old)]


@pytest.fixture
def new_server(servers: tuple[httpx.Client, httpx.Client], old_server: httpx.Client) -> httpx.Client:
    return servers[1 - servers.index(old_server)]


@since("0.5.0")
def test_results_that_are_resent_to_the_other_release_are_written_once(
    servers: tuple[httpx.Client, httpx.Client],
) -> None:
    one, other = servers
    number = claim_task(other).json()["number"]
    other.put("/v1/memory/total", content="1").raise_for_status()

    def complete(http: httpx.Client, idempotency_key: str, text: str, version: int) -> int:
        results = [{"key": "report", "value": text}, {"key": "total", "value": "2", "expected_version": version}]
        body = {"task": "report", "number": number, "results": results}
        return http.post("/v1/tasks/jobs/results", json=body, headers={"idempotency-key": idempotency_key}).status_code

    assert complete(one, "conflicting", "early", version=0) == 412
    assert complete(one, "resent", "first", version=1) == 204
    assert complete(other, "resent", "first", version=1) == 204
    assert complete(other, "resent", "changed", version=1) == 422
    assert complete(other, "stale", "late", version=2) == 409
    for http in servers:
        stored = [(item["key"], item["value"], item["version"]) for item in http.get("/v1/memory").json()["items"]]
        assert stored == [("report", "first", 1), ("total", "2", 2)]
        assert http.get("/v1/tasks/jobs").json() == {"open": 0, "dead": 0}


@since("0.5.0")
def test_a_backoff_is_respected_by_the_other_release(servers: tuple[httpx.Client, httpx.Client]) -> None:
    def fail(http: httpx.Client, claim: httpx.Response) -> None:
        body = {"task": "report", "number": claim.json()["number"], "back_off": True}
        http.post("/v1/tasks/jobs/give-back", json=body).raise_for_status()

    one, other = servers
    fail(one, claim_task(one))
    fail(other, claim_task(other, wait_ms=30_000))
    # Claims that do not wait ignore the backoff, which reaches a minute with the seventh failure.
    for _ in range(5):
        fail(one, claim_task(other))
    assert claim_task(other, wait_ms=2000).status_code == 204
    assert claim_task(other, respect_backoff=True).status_code == 204
    assert claim_task(other).json()["number"] == 8


@since("0.4.0")
def test_a_holder_is_refused_after_an_update_through_the_old_server(
    old_server: httpx.Client, new_server: httpx.Client
) -> None:
    old_server.put("/v1/memory/plan", content="draft").raise_for_status()
    held = under_new_lease(new_server, "plan")
    version = new_server.get("/v1/memory/plan", headers=held).raise_for_status().headers["etag"]
    old_server.put("/v1/memory/plan", content="updated", headers={"if-match": version}).raise_for_status()

    refusal = new_server.put("/v1/memory/plan", content="outdated", headers=held)
    assert refusal.status_code == 409
    assert (refusal.json()["code"], refusal.json()["reason"]) == ("fenced", "changed")
    assert old_server.put("/v1/memory/plan", content="outdated", headers=held).status_code == 409
    assert [http.get("/v1/memory/plan").text for http in (old_server, new_server)] == ["updated"] * 2


def check_own_writes(one: httpx.Client, other: httpx.Client) -> None:
    """A holder that has read a key writes it through both servers."""
    one.put("/v1/memory/plan", content="draft").raise_for_status()
    held = under_new_lease(one, "plan")
    one.get("/v1/memory/plan", headers=held).raise_for_status()
    for http, text in ((other, "first"), (one, "second")):
        assert http.put("/v1/memory/plan", content=text, headers=held).status_code == 200, text
    assert other.get("/v1/memory/plan").text == "second"


# On SQLite, such a server's write does not advance the version that its lease has read.
@pytest.mark.parametrize("store", ["redis", "postgres"], indirect=True)
@only("0.4.0", "0.5.0")
def test_a_holder_is_not_refused_for_its_own_write_through_a_release_without_read_versions(
    servers: tuple[httpx.Client, httpx.Client],
) -> None:
    check_own_writes(*servers)


@since("0.6.0")
def test_a_read_version_is_advanced_and_enforced_by_the_other_release(
    servers: tuple[httpx.Client, httpx.Client],
) -> None:
    one, other = servers
    check_own_writes(one, other)

    one.put("/v1/memory/notes", content="draft").raise_for_status()
    held = under_new_lease(one, "notes")
    one.get("/v1/memory/notes", headers=held).raise_for_status()
    one.put("/v1/memory/notes", content="updated").raise_for_status()
    refusal = other.put("/v1/memory/notes", content="outdated", headers=held)
    assert (refusal.status_code, refusal.json()["code"], refusal.json()["reason"]) == (409, "fenced", "changed")
    assert one.get("/v1/memory/notes").text == "updated"


@since("0.6.0")
def test_a_priority_delays_the_updates_of_the_other_release(servers: tuple[httpx.Client, httpx.Client]) -> None:
    def take_priority(http: httpx.Client, name: str) -> httpx.Response:
        headers = {"redfence-turn": name, "redfence-priority-ms": "300000", "redfence-wait-ms": "100"}
        return http.get("/v1/memory/plan", headers=headers)

    one, other = servers
    one.put("/v1/memory/plan", content="draft").raise_for_status()
    take_priority(one, "slow").raise_for_status()
    assert take_priority(other, "quick").json()["code"] == "contended"
    in_turn = {"redfence-turn": "slow", "if-match": '"1"'}
    other.put("/v1/memory/plan", content="slow", headers=in_turn).raise_for_status()
    assert take_priority(other, "quick").raise_for_status().text == "slow"


@since("0.5.0")
def test_results_that_were_refused_as_reserved_are_not_applied_by_the_old_server(
    old_server: httpx.Client, new_server: httpx.Client
) -> None:
    new_server.put("/v1/memory/total", content="1").raise_for_status()
    results = [{"key": "total", "value": "2", "expected_version": 1}]
    body = {"task": "report", "number": claim_task(new_server).json()["number"], "results": results}

    def complete(http: httpx.Client, idempotency_key: str) -> httpx.Response:
        return http.post("/v1/tasks/jobs/results", json=body, headers={"idempotency-key": idempotency_key})

    held = under_new_lease(new_server, "total")
    new_server.get("/v1/memory/total", headers={**held, "redfence-reserve": "true"}).raise_for_status()
    refusal = complete(new_server, "refused")
    assert (refusal.status_code, refusal.json()["reason"]) == (412, "reserved")
    new_server.delete(f"/v1/leases/{held['redfence-lease']}").raise_for_status()

    assert complete(old_server, "refused").is_error
    assert new_server.get("/v1/memory/total").text == "1"
    assert new_server.get("/v1/tasks/jobs").json() == {"open": 1, "dead": 0}
    # Only the idempotency key stood in the way.
    assert complete(old_server, "new").status_code == 204
    assert new_server.get("/v1/memory/total").text == "2"


@since("0.4.0")
def test_a_purged_name_keeps_its_max_attempts_under_the_claims_of_the_old_server(
    old_server: httpx.Client, new_server: httpx.Client
) -> None:
    # Larger than the purged task's numbers, which are therefore no multiple of it.
    max_attempts = 7
    purged = {"task": "report", "number": claim_task(new_server).json()["number"]}
    new_server.post("/v1/tasks/jobs/complete", json=purged).raise_for_status()
    assert new_server.post("/v1/tasks/jobs/purge", json={"age_ms": 0}).raise_for_status().json()["purged"] == 1
    task = {"task": "report", "payload": "", "max_attempts": max_attempts}
    assert new_server.post("/v1/tasks/jobs", json=task).raise_for_status().json()["added"]

    for attempt in range(max_attempts):
        claim = claim_task(old_server)
        assert claim.status_code == 200, attempt
        number = claim.json()["number"]
        assert number > purged["number"]
        old_server.post("/v1/tasks/jobs/give-back", json={"task": "report", "number": number}).raise_for_status()
    for http in (old_server, new_server):
        assert claim_task(http).status_code == 204
        assert http.get("/v1/tasks/jobs").json() == {"open": 0, "dead": 1}


@since("0.6.0")
def test_a_cancelled_claim_stays_stale_and_is_charged_by_the_other_release(
    servers: tuple[httpx.Client, httpx.Client],
) -> None:
    one, other = servers
    cancelled = claim_task(one, lease=True).json()
    one.put("/v1/budgets/tokens", json={"limit": 50}).raise_for_status()
    one.post("/v1/budgets/tokens/reserve", json={"amount": 20, "claim": cancelled["lease_id"]}).raise_for_status()
    other.post("/v1/budgets/tokens/settle-abandoned", json={"age_ms": 0}).raise_for_status()
    assert other.get("/v1/budgets/tokens").json() == {"limit": 50, "spent": 0, "reserved": 20, "available": 30}

    assert one.post("/v1/tasks/jobs/cancel", json={"task": "report"}).raise_for_status().json()["cancelled"]
    assert other.post("/v1/tasks/jobs", json={"task": "report", "payload": ""}).raise_for_status().json()["added"]
    assert claim_task(other).json()["number"] > cancelled["number"]
    late = other.post("/v1/tasks/jobs/complete", json={"task": "report", "number": cancelled["number"]})
    assert late.json()["code"] == "stale"
    assert other.get("/v1/budgets/tokens").json() == {"limit": 50, "spent": 20, "reserved": 0, "available": 30}


@since("0.6.0")
def test_an_error_and_an_interruption_are_kept_by_the_other_release(
    servers: tuple[httpx.Client, httpx.Client],
) -> None:
    one, other = servers
    for ending in ({"error": "rate limited"}, {"interrupted": True}):
        body = {"task": "report", "number": claim_task(one).json()["number"], **ending}
        one.post("/v1/tasks/jobs/give-back", json=body).raise_for_status()
    assert claim_task(other).json()["number"] == 3
    for http in servers:
        [task] = http.get("/v1/tasks/jobs/open").json()["tasks"]
        assert (task["claims"], task["error"]) == (2, "rate limited")


@since("0.6.0")
def test_results_under_a_lease_are_fenced_by_the_old_server(old: Client) -> None:
    with old.serve() as http, redfence.Client(str(http.base_url)) as rf:
        tasks = rf.tasks("jobs")
        tasks.add("report")
        claim = tasks.claim("worker", 300)
        assert claim is not None
        with rf.lock("report", ttl=300) as held:
            rf.memory.read("report", lease=held)
            http.put("/v1/memory/report", json="updated").raise_for_status()
            with pytest.raises(redfence.Fenced):
                claim.complete({"report": "outdated"}, lease=held)
        assert rf.memory.get("report") == "updated"
        with rf.lock("report", ttl=300) as held:
            claim.complete({"report": "done"}, lease=held)
        assert rf.memory.get("report") == "done"
        assert tasks.open_tasks() == 0


@since("0.5.0")
def test_the_old_server_refuses_a_result_that_was_read_under_its_claim_and_has_changed(old: Client) -> None:
    with old.serve() as http, redfence.Client(str(http.base_url)) as rf:
        tasks = rf.tasks("jobs")
        tasks.add("report")
        claim = tasks.claim("worker", 300)
        assert claim is not None
        rf.memory.read("report", lease=claim)
        http.put("/v1/memory/report", json="updated").raise_for_status()
        for updates in (None, {"total": lambda total: (total or 0) + 1}):
            with pytest.raises(redfence.Fenced):
                claim.complete({"report": "outdated"}, updates=updates)
        assert rf.memory.read("report", lease=claim).value == "updated"
        rf.memory.write("report", "draft", lease=claim)
        for _ in range(2):
            claim.complete({"report": "done"}, idempotency_key="repeated")
        assert (rf.memory.get("report"), rf.memory.get("total"), tasks.open_tasks()) == ("done", None, 0)


@only("0.4.0", "0.5.0")
def test_results_under_a_lease_are_unsupported_by_the_old_server(old: Client) -> None:
    with old.serve() as http, redfence.Client(str(http.base_url)) as rf:
        tasks = rf.tasks("jobs")
        tasks.add("report")
        claim = tasks.claim("worker", 300)
        assert claim is not None
        with rf.lock("report", ttl=300) as held, pytest.raises(redfence.Unsupported):
            claim.complete({"report": "done"}, lease=held)
        assert not rf.memory.read("report").exists
        assert tasks.open_tasks() == 1


@since("0.6.0")
def test_an_edit_of_a_file_waits_for_the_other_release_and_fences_it(
    clients: tuple[Client, Client], tmp_path: Path
) -> None:
    paused, other = clients
    file = tmp_path.resolve() / "notes.md"
    file.write_text("first\n")
    slow = ("--", "sh", "-c", "touch started; until [ -e resume ]; do sleep 0.1; done; cat; echo paused")
    quick = ("--", "sh", "-c", "cat; echo other")
    with paused.program.start(PATIENT, "edit", file.name, "--ttl=1h", *slow) as running:
        try:
            wait_until((tmp_path / "started").exists)
            other.run("edit", file.name, "--timeout=0s", *quick, code=HELD)
            other.run("break", str(file), "--reason=test", "--yes")
            other.run("edit", file.name, "--ttl=1h", *quick)
            assert not list(tmp_path.glob(".notes.md.*"))
        finally:
            (tmp_path / "resume").touch()
        assert running.wait() == 0
    assert file.read_text() == "first\nother\npaused\n"


UPDATING_CLIENT = """
import sys, redfence
from concurrent.futures import ThreadPoolExecutor
with redfence.Client(sys.argv[1]) as rf, ThreadPoolExecutor(3) as pool:
    list(pool.map(lambda n: rf.memory.update("count", lambda count: (count or 0) + 1, lock=n % 4 == 0), range(750)))
"""


@since("0.4.0")
def test_updates_of_both_releases_count_to_3000_in_one_redis_store(
    old: Client, new: Client, old_binary: Path, old_checkout: Path, nodes: list[Node]
) -> None:
    store = f"--store={nodes[0].url}"
    with old.serve(store) as one, new.serve(store) as other, ExitStack() as stack:
        running = []
        for build in ((old_checkout, old_binary), (CHECKOUT, BINARY)):
            for server in (one, other):
                running.append(stack.enter_context(python_client(*build, UPDATING_CLIENT, str(server.base_url))))
                stack.callback(running[-1].kill)
        assert [client.wait() for client in running] == [0] * 4
        assert [server.get("/v1/memory/count").json() for server in (one, other)] == [3000] * 2


# Holds every kind of lease while the other client starts, and then competes with it for one counter.
SHARED_CLIENT = """
import sys, time, redfence
directory, name = sys.argv[1:]
with (
    redfence.shared(directory=directory) as rf,
    rf.lock(f"{name}/lock", ttl=3) as lock,
    rf.read_lock("catalog", ttl=3) as reader,
    rf.write_lock(f"{name}/write", ttl=3) as writer,
    rf.election(f"{name}/leader", ttl=3).campaign(name) as term,
):
    print("holding", flush=True)
    sys.stdin.readline()
    for _ in range(100):
        rf.memory.update("count", lambda count: (count or 0) + 1, lock=True, wait=None)
    # A lease that is held for longer than its TTL has been renewed.
    until = time.monotonic() + 3
    while time.monotonic() < until:
        for lease in (lock, reader, writer, term):
            lease.check()
        time.sleep(0.05)
    assert rf.election(f"{name}/leader").leader().value == name
"""


@pytest.mark.parametrize("order", [("old", "new"), ("new", "old")], ids=["old-first", "new-first"])
@since("0.4.0")
def test_clients_of_a_shared_directory_keep_every_kind_of_lease(
    old_binary: Path, old_checkout: Path, tmp_path: Path, order: tuple[str, str]
) -> None:
    directory = str(tmp_path / "data")
    builds = {"old": (old_checkout, old_binary), "new": (CHECKOUT, BINARY)}
    commands = [Client(Program(binary, tmp_path, {"REDFENCE_SHARED": directory})) for _, binary in builds.values()]
    running: list[subprocess.Popen[str]] = []
    with ExitStack() as stack:
        for name in order:
            client = stack.enter_context(python_client(*builds[name], SHARED_CLIENT, directory, name))
            stack.callback(client.kill)
            assert client.stdout is not None and client.stdout.readline() == "holding\n"
            running.append(client)
            for command in commands:
                command.run("acquire", f"{name}/lock", "--nowait", code=HELD)
                command.run("memory", "put", name, "started")
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda client: client.communicate("\n"), running))
        assert [client.returncode for client in running] == [0, 0]
    assert [json.loads(command.run("memory", "get", "count").stdout) for command in commands] == [200, 200]
