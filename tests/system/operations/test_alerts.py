"""The shipped alert rules and the probes, on the real output of each deployment."""

import json
import re
import resource
import signal
import subprocess

import pytest
from harness.programs import BINARY, require
from harness.servers import require_backend
from host import http, status, until

OUTAGE = {"NoQuorum", "StoreUnavailable"}

# The embedded node itself refuses writes, as Redis does.
FULL_DISK = OUTAGE | {"NodeWithoutVote"}


def assert_alerts(host, url, expected):
    until(lambda: host.alerts(url) == expected)


def file_size_limit(blocks):
    """A wrapper under which a write beyond the limit fails, as on a full disk, instead of ending the process."""
    return ["sh", "-c", f'trap "" XFSZ; ulimit -S -f {blocks}; exec "$@"', "sh"]


def problems(overview):
    return {part["name"] for part in overview["health"] if part["problem"]} & {"locks", "store"}


def assert_overview(url, expected):
    until(lambda: problems(http.get(f"{url}/v1/overview").json()) == expected)


@pytest.mark.parametrize("kind", ["redis", "one-redis", "sentinel", "cluster", "postgres", "etcd", "zookeeper"])
def test_a_healthy_deployment_fires_nothing_and_an_outage_of_an_idle_one_fires(host, kind):
    cut, addresses = host.backend(kind), [f"127.0.0.1:{host.port()}" for _ in range(2)]
    metrics, standby = (f"http://{address}" for address in addresses)
    server = host.serve(f"--metrics={addresses[0]}")
    term = {"resource": "leader", "mode": "leader", "value": "a", "ttl_ms": 300_000, "wait_ms": 60_000}
    if kind == "zookeeper":
        # Its sessions are shorter than the test may take.
        host.start(BINARY, "run", "leader", "--leader", "-c", "touch leads; exec sleep 999")
        until((host.folder / "leads").exists)
    else:
        http.post(f"{server.url}/v1/leases", json=term).raise_for_status()
    host.start(BINARY, "run", "leader", "--leader", f"--metrics={addresses[1]}", "--", "true")
    until(lambda: status(f"{standby}/healthz") == 200 and '"candidate"} 1' in http.get(f"{standby}/metrics").text)
    assert [status(f"{url}/readyz") for url in (metrics, standby)] == [200, 503]
    assert host.alerts(metrics) == host.alerts(standby) == set()
    assert_overview(server.url, set())

    cut()
    nodes = {"NodeWithoutVote"} if "REDFENCE_NODES" in host.environment else set()
    assert_alerts(host, metrics, OUTAGE | nodes)
    assert_alerts(host, standby, {"NoQuorum"} | nodes)
    assert_overview(server.url, {"locks", "store"})
    for url in (server.url, metrics):
        assert [status(f"{url}/readyz"), status(f"{url}/healthz")] == [503, 200]
    assert http.get(f"{server.url}/readyz").json()["locks"] is False
    overview = json.loads(host.redfence("overview", "--json", code=69).stdout)
    assert problems(overview) == {"locks", "store"}


def test_the_alerts_follow_frozen_nodes_and_a_frozen_store_and_end_with_them(host):
    nodes, store = host.nodes(), host.node()
    url = host.serve(f"--store={store.url}", "--node-timeout=1s").url
    for frozen, expected in [
        (nodes[:1], {"NoSpareNode", "NodeWithoutVote"}),
        (nodes[:2], {"NoQuorum", "NodeWithoutVote"}),
        ([store], {"StoreUnavailable"}),
    ]:
        for sent, alerts in [(signal.SIGSTOP, expected), (signal.SIGCONT, set())]:
            for process in frozen:
                process.send_signal(sent)
            assert_alerts(host, url, alerts)


def test_local_files_that_cannot_grow_are_an_outage(host):
    server = host.serve("--data-dir=data", "--store=sqlite:memory.db", wrapper=file_size_limit("unlimited"))
    assert host.alerts(server.url) == set()
    for limit, alerts, code in [(1, FULL_DISK, 503), (resource.RLIM_INFINITY, set(), 200)]:
        resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (limit, resource.RLIM_INFINITY))
        assert_alerts(host, server.url, alerts)
        assert status(f"{server.url}/readyz") == code
        assert_overview(server.url, {"locks", "store"} if alerts else set())


def test_the_full_disk_of_a_shared_server_is_an_outage_for_its_clients(host):
    directory = host.shared_directory()
    shared = f"--shared={directory}"
    server = host.serve(shared, wrapper=file_size_limit("unlimited"))
    host.redfence("ready", shared)
    owner = int((directory / "server.pid").read_text())
    resource.prlimit(owner, resource.RLIMIT_FSIZE, (1, resource.RLIM_INFINITY))
    assert "disk space" in host.redfence("ready", shared, code=69).stderr
    overview = host.redfence("overview", shared, "--json").stdout
    assert problems(json.loads(overview)) == {"locks", "store"}
    assert_alerts(host, server.url, FULL_DISK)


def test_the_overview_names_a_node_that_refuses_writes_and_shows_locks_without_the_store(host):
    nodes = host.nodes()
    assert host.redfence("overview").stdout.count("it is new") == 3
    host.redfence("acquire", "a", "--ttl=5m")
    subprocess.run([require("redis-cli"), "-u", nodes[0].url, "CONFIG", "SET", "maxmemory", "1"], check=True)
    done = host.redfence("overview", "--json", f"--store=redis://127.0.0.1:{host.port()}", code=69)
    overview = json.loads(done.stdout)
    failed = [part["name"] for part in overview["health"] if part["problem"]]
    assert failed == [f"node 127.0.0.1:{nodes[0].port}", "store"]
    assert [lock["name"] for lock in overview["locks"]] == ["a"]
    assert overview["health"][-1]["problem"].count("unreachable") == 1


def test_the_overview_page_shows_a_store_that_is_created_later(host):
    host.nodes()
    host.redfence("init")
    port, store = host.port(), "--store=sqlite:memory.db"
    host.start(BINARY, "overview", "--open", "--no-browser", f"--port={port}", store)
    token = until(lambda: re.search(r"#token=(\w+)\n", host.read("log")))[1]

    def overview():
        return http.get(f"http://127.0.0.1:{port}/v1/overview", headers={"authorization": f"Bearer {token}"}).json()

    assert "does not exist yet" in overview()["health"][-1]["problem"]
    assert not (host.folder / "memory.db").exists()
    http.post(f"{host.serve(store).url}/v1/tasks/q", json={"task": "t", "payload": ""}).raise_for_status()
    until(lambda: [queue["name"] for queue in overview()["queues"]] == ["q"])
    assert not problems(overview())


@pytest.mark.parametrize("setting", ["default_transaction_read_only = on", "synchronous_standby_names = 'gone'"])
def test_a_database_that_answers_only_reads_is_an_outage(host, setting):
    host.backend("postgres")
    host.redfence("run", "job", "--", "true")
    url = host.serve().url
    psql = [require("psql"), "-X", host.environment["REDFENCE_BACKEND"]]
    subprocess.run([*psql, "-c", f"ALTER SYSTEM SET {setting}", "-c", "SELECT pg_reload_conf()"], check=True)
    assert_alerts(host, url, OUTAGE)
    assert_overview(url, {"locks", "store"})


def test_the_overview_reports_a_full_redis_and_still_shows_its_data(host):
    host.environment["REDFENCE_NODES"] = host.environment["REDFENCE_STORE"] = node = host.node().url
    url = host.serve().url
    http.post(f"{url}/v1/leases", json={"resource": "a", "ttl_ms": 300_000}).raise_for_status()
    http.post(f"{url}/v1/tasks/q", json={"task": "t", "payload": ""}).raise_for_status()
    subprocess.run([require("redis-cli"), "-u", node, "CONFIG", "SET", "maxmemory", "1"], check=True)
    assert status(f"{url}/readyz") == 503
    for overview in (http.get(f"{url}/v1/overview").json(), json.loads(host.redfence("overview", "--json").stdout)):
        assert problems(overview) == {"locks", "store"}
        assert [item["name"] for item in overview["locks"] + overview["queues"]] == ["a", "q"]


def test_a_user_that_may_no_longer_write_is_an_outage_for_its_server_only(host):
    host.environment["REDFENCE_NODES"] = node = host.node().url
    url = host.serve().url
    subprocess.run([require("redis-cli"), "-u", node, "ACL", "SETUSER", "default", "-set"], check=True)
    assert_alerts(host, url, {"NoQuorum", "NodeWithoutVote"})
    host.redfence("ready")


def test_a_leader_that_an_outage_stops_counts_a_loss(host):
    node, address = host.node(), f"127.0.0.1:{host.port()}"
    job = ["--ttl=6s", "-c", "touch leads; exec sleep 999"]
    host.start(BINARY, "run", "a", "--leader", f"--nodes={node.url}", f"--metrics={address}", *job)
    until((host.folder / "leads").exists)
    node.cut()
    until(lambda: "campaigning again" in host.read("log"))
    assert "LockLost" in host.alerts(f"http://{address}") and status(f"http://{address}/readyz") == 503


def test_a_full_etcd_is_an_outage(host):
    require_backend("etcd")
    client, peer = (f"http://127.0.0.1:{host.port()}" for _ in range(2))
    urls = [f"--{name}-client-urls={client}" for name in ("listen", "advertise")]
    urls += [f"--{name}-peer-urls={peer}" for name in ("listen", "initial-advertise")]
    host.spawn(require("etcd"), *urls, f"--initial-cluster=default={peer}", "--quota-backend-bytes=500000")
    until(lambda: status(f"{client}/health") == 200)
    url = host.serve(f"--backend={client.replace('http', 'etcd')}").url
    assert "space exceeded" in http.post(f"{client}/v3/kv/put", json={"key": "AAAA", "value": "A" * 800_000}).text
    assert_alerts(host, url, {"NoQuorum"})
    assert_overview(url, {"locks"})


def test_an_interrupted_import_is_reported_until_it_is_abandoned(host):
    store = host.environment["REDFENCE_STORE"] = host.node("appendonly yes", "appendfsync always").url
    host.write("dump", "".join(f'{{"key": "{number:05}", "text": "{"x" * 500}"}}\n' for number in range(6000)))
    host.write("backup", "the last good one")
    limit = [require("redis-cli"), "-u", store, "CONFIG", "SET", "maxmemory"]
    subprocess.run([*limit, "5mb"], check=True)
    host.redfence("memory", "import", "dump", code=76)
    subprocess.run([*limit, "0"], check=True)

    assert "6000 records" in host.redfence("doctor", code=2).stdout
    assert "6000 records" in host.redfence("memory", "export", "backup", code=78).stderr
    assert host.read("backup") == "the last good one"
    url = host.serve("--embedded=3").url
    until(lambda: "6000 records" in host.read("log"))
    assert http.get(f"{url}/readyz").json()["unfinished_imports"] == 1
    assert host.alerts(url) == {"UnfinishedImport"}
    assert_overview(url, {"store"})

    host.redfence("memory", "abandon-import")
    host.redfence("doctor")
    assert_alerts(host, url, set())
