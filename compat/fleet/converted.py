"""Clients of release 0.3.0 and of this build meet on three Redis nodes, which the new ones convert."""

import json
import signal
import subprocess
from pathlib import Path

import pytest
from harness.programs import BINARY
from interfaces.program import PATIENT, Program, next_document
from released.marks import only

from .processes import CONFIGURATION, HELD, LOST, NO_QUORUM, Client, Node, lease, python_client, wait_until

pytestmark = [pytest.mark.long, only("0.3.0")]

UPGRADE = "upgrade this client"
CONVERTED = "converted the node record to version 3"


@pytest.fixture
def node_record() -> str:
    return "2"


def test_a_running_job_is_stopped_before_the_next_holder_starts(old: Client, new: Client, tmp_path: Path) -> None:
    log, work = tmp_path / "log", 'echo "$REDFENCE_TOKEN" >>log; sleep 0.02'
    job = ("run", "job", "--ttl=6s", "-c", f"while :; do {work}; done")
    with old.program.start(*job, stderr=subprocess.PIPE) as running:
        wait_until(log.exists)
        joined = new.run("join")
        new.run("run", "job", "-c", f"for i in $(seq 50); do {work}; done")
        said = running.communicate()[1]

    # The old extension reads only the lock key, so the message to upgrade comes with the next acquisition.
    assert running.returncode == LOST and "the command was stopped" in said, said
    assert UPGRADE in old.run(*job, code=CONFIGURATION).stderr
    assert joined.stderr.count(CONVERTED) == 3 and joined.stdout.startswith("converted"), joined
    tokens = [int(line) for line in log.read_text().split()]
    assert tokens == sorted(tokens) and len(set(tokens)) == 2, "the jobs overlapped"


def test_no_ordinary_command_stops_an_old_holder(old: Client, new: Client, nodes: list[Node]) -> None:
    held = ("backup", "--owner", old.acquire("backup", "--label=nightly")["owner"])
    ended = ("ended", "--owner", old.acquire("ended")["owner"])
    old.run("release", *ended)
    writes = [node.writes() for node in nodes]
    for args in (["acquire", "free"], ["run", "free", "--", "true"], ["extend", *ended]):
        said = new.run(*args, code=CONFIGURATION).stderr
        assert "(nightly)" in said and "redfence join" in said, said
    with new.serve() as server:
        assert "0.3.0 holds" in lease(server, "free").text
        assert [node.writes() for node in nodes] == writes
        old.run("extend", *held, "--ttl=1h")
        old.run("release", *held)
        lease(server, "free").raise_for_status()


def test_a_job_runs_after_a_search_that_outlasts_its_ttl(old: Client, new: Client, nodes: list[Node]) -> None:
    old.run("run", "job", "--", "true")
    for node in nodes:
        node.ask("EVAL", "for n = 1, 300000 do redis.call('SET', n, n) end", "0")
    job = ("run", "job", "--nowait", "--ttl=3s", "-c", "echo ran")
    with new.program.start(*job) as running:
        assert running.communicate()[0] == "ran\n"


def test_the_way_back_continues_the_tokens(old: Client, new: Client, nodes: list[Node]) -> None:
    old.run("run", "job", "--", "true")
    token = int(new.run("run", "job", "-c", 'echo "$REDFENCE_TOKEN"').stdout)
    floor = max(int(node.field("high")) for node in nodes)
    for node in nodes:
        node.ask("DEL", "redfence:node")
    old.run("init", "--floor", str(floor))
    back = int(old.run("run", "job", "-c", 'echo "$REDFENCE_TOKEN"').stdout)
    assert token < back < new.acquire("job")["token"]


def test_an_old_client_is_refused_with_a_message_to_upgrade(old: Client, new: Client, nodes: list[Node]) -> None:
    handle = old.acquire("held")
    new.run("join")
    writes = [node.writes() for node in nodes]
    for args in (["acquire", "free"], ["run", "free", "--", "true"], ["extend", "held", "--owner", handle["owner"]]):
        assert UPGRADE in old.run(*args, code=CONFIGURATION).stderr
    assert [node.writes() for node in nodes] == writes


def test_a_running_server_stops_granting_and_a_new_one_continues_its_leases(old: Client, new: Client) -> None:
    with old.serve() as before, new.serve() as after:
        held = lease(before, "held").raise_for_status().json()
        path = f"/v1/leases/{held['lease_id']}"
        before.post(f"{path}/heartbeat").raise_for_status()
        new.run("join")

        refused = lease(before, "free")
        assert refused.status_code == 503 and UPGRADE in refused.text, refused.text
        assert before.post(f"{path}/heartbeat").status_code in (410, 503)

        assert lease(after, "held").status_code == 409
        assert after.post(f"{path}/heartbeat").raise_for_status().json()["validity_ms"] > 250_000
        after.put("/v1/memory/key", content="value", headers={"redfence-lease": held["lease_id"]}).raise_for_status()
        assert after.delete(path).raise_for_status().json()["outcome"] == "released"
        assert after.post(f"{path}/heartbeat").status_code == 410
        assert lease(after, "held").raise_for_status().json()["token"] > held["token"]


@pytest.mark.parametrize("first", ["heartbeat", "release"])
def test_an_old_lease_id_can_be_the_first_write(old: Client, new: Client, first: str) -> None:
    with old.serve() as before:
        held, other = (lease(before, name).raise_for_status().json() for name in ("held", "other"))
    path = f"/v1/leases/{held['lease_id']}"
    with new.serve() as after:
        if first == "heartbeat":
            after.post(f"{path}/heartbeat").raise_for_status()
        assert after.delete(path).raise_for_status().json()["outcome"] == "released"
        assert lease(after, "held").raise_for_status().json()["token"] > held["token"]
        after.post(f"/v1/leases/{other['lease_id']}/heartbeat").raise_for_status()


def test_an_old_handle_extends_and_releases_through_the_loss_of_every_node(
    old: Client, new: Client, nodes: list[Node]
) -> None:
    handle, untouched = old.acquire("held"), old.acquire("untouched")
    owned = ("held", "--owner", handle["owner"])
    assert CONVERTED in new.run("extend", *owned, "--ttl=2h").stderr
    assert all(int(node.ask("PTTL", "held")) > 3_600_000 for node in nodes)
    for node in nodes:
        node.crash()
        new.run("join")
    for resource in ("held", "untouched"):
        new.run("acquire", resource, "--nowait", code=HELD)
    new.run("extend", *owned, "--ttl=2h")
    new.run("release", *owned)
    new.run("extend", *owned, code=LOST)
    new.run("release", "untouched", "--owner", untouched["owner"])
    assert new.acquire("held", "--nowait")["token"] > handle["token"]


def test_a_node_that_returns_with_an_old_dump_is_converted_again(old: Client, new: Client, nodes: list[Node]) -> None:
    before = old.acquire("job")
    nodes[0].ask("SAVE")
    new.run("release", "job", "--owner", before["owner"])
    after = new.acquire("job", "--nowait")
    nodes[0].crash()
    assert nodes[0].field("version") == "2"
    # The exit code depends on which two nodes answer first.
    assert UPGRADE in old.run("acquire", "other", "--nowait", code=(NO_QUORUM, CONFIGURATION)).stderr

    assert new.run("join").stderr.count(CONVERTED) == 1
    assert after["token"] > before["token"] and nodes[0].ask("GET", "job") == after["owner"]


def test_reading_and_the_flag_leave_old_clients_running(old: Client, new: Client, nodes: list[Node]) -> None:
    handle = old.acquire("held")
    owned = ("held", "--owner", handle["owner"])
    writes = [node.writes() for node in nodes]

    assert json.loads(new.run("status", "held", "--json").stdout)["owner"] == handle["owner"]
    assert "held" in new.run("list").stdout
    assert "0.3.0 holds" in new.run("ready", "--all", code=NO_QUORUM).stderr
    assert "the first write" in new.run("doctor", "--watch=300ms", code=1).stdout
    with new.program.start("watch", "held", "--json", PATIENT) as watch:
        assert next_document(watch)["state"] == "held"
        watch.send_signal(signal.SIGTERM)
    with new.serve() as idle:
        assert idle.get("/readyz").status_code == 503

    for args in (["acquire", "free"], ["run", "free", "--", "true"], ["extend", *owned], ["release", *owned], ["join"]):
        assert "older release" in new.run("--no-upgrade-nodes", *args, code=CONFIGURATION).stderr
    with new.serve("--no-upgrade-nodes") as forbidden:
        assert forbidden.get("/readyz").status_code == 503
        refused = lease(forbidden, "free")
        assert refused.status_code == 503 and "older release" in refused.text, refused.text

    assert [node.writes() for node in nodes] == writes
    old.run("extend", *owned, "--ttl=1h")
    old.acquire("free", "--nowait")


def test_a_data_directory_continues_through_the_upgrade_and_a_crash(old: Client, new: Client, tmp_path: Path) -> None:
    directory = f"--data-dir={tmp_path / 'data'}"
    with old.serve(directory) as http:
        held = lease(http, "held").raise_for_status().json()
    path = f"/v1/leases/{held['lease_id']}"
    for _ in range(2):
        with new.serve(directory) as http:
            assert lease(http, "held").status_code == 409
            http.post(f"{path}/heartbeat").raise_for_status()
    with new.serve(directory) as http:
        assert http.delete(path).raise_for_status().json()["outcome"] == "released"
        assert lease(http, "held").raise_for_status().json()["token"] > held["token"]


SHARED_CLIENT = """
import sys, redfence
with redfence.shared(directory=sys.argv[1]) as rf, rf.lock(sys.argv[2], ttl=300) as lease:
    print(lease.token, flush=True)
    sys.stdin.readline()
    print(rf.memory.update("count", lambda count: (count or 0) + 1, lock=True), flush=True)
"""


@pytest.mark.parametrize("name", ["data", "long" * 25], ids=["short", "long"])
def test_python_clients_of_a_shared_directory_outlast_the_upgrade(
    old_binary: Path, old_checkout: Path, tmp_path: Path, name: str
) -> None:
    directory = tmp_path / name
    new = Client(Program(BINARY, tmp_path, {"REDFENCE_SHARED": str(directory)}))

    def old_client(resource: str) -> subprocess.Popen[str]:
        client = python_client(old_checkout, old_binary, SHARED_CLIENT, str(directory), resource)
        assert client.stdout is not None and int(client.stdout.readline()) > 0
        return client

    with old_client("early") as early:
        assert "older than 0.4.0" in new.run("list", "--no-upgrade-nodes", code=CONFIGURATION).stderr
        new.run("acquire", "early", "--nowait", code=HELD)
        with old_client("late") as late:
            new.run("acquire", "late", "--nowait", code=HELD)
            assert [client.communicate("\n")[0] for client in (early, late)] == ["1\n", "2\n"]
    assert (early.returncode, late.returncode) == (0, 0)
    assert new.run("memory", "get", "count").stdout == "2"
    new.run("acquire", "early", "--nowait")
