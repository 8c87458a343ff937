"""A rolling update from the last release, a restart of each node and an outage, with the manifests' own commands."""

import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import releases
from harness.programs import BINARY, require
from host import until
from pods import Cluster

LEASES, TTL, SCRAPE_INTERVAL = 50, 10, 5


class Load:
    """Heartbeats, cron ticks and scrapes, each in a thread."""

    def __init__(self, cluster, servers, images):
        self.cluster, self.servers, self.images = cluster, servers, images
        self.stop, self.scrapes, self.ticks, self.deadlines = threading.Event(), [], 0, {}
        for number in range(LEASES):
            assert self.request("/leases", json={"resource": f"lock/{number}", "ttl_ms": TTL * 1000, "wait_ms": 4000})

    def request(self, path, lease=None, **options):
        sent, response = time.monotonic(), self.cluster.call(self.servers[0], "POST", path, **options)
        assert lease is None or time.monotonic() < self.deadlines[lease], "a lease has expired"
        if response.status_code == 503:
            return False
        body = response.raise_for_status().json()
        self.deadlines[lease or body["lease_id"]] = sent + body["validity_ms"] / 1000
        return True

    def heartbeats(self):
        while not self.stop.wait(TTL / 4):
            for lease in self.deadlines:
                until(lambda lease=lease: self.request(f"/leases/{lease}/heartbeat", lease))
        for lease in self.deadlines:
            assert self.cluster.call(self.servers[0], "DELETE", f"/leases/{lease}").json()["outcome"] == "released"

    def cron(self):
        while not self.stop.is_set():
            pods = [self.cluster.start("CronJob", "report", image) for image in self.images]
            assert [pod.wait() for pod in pods] == [[0]] * len(pods)
            self.ticks += 1
            assert len(self.cluster.host.read("reports").split()) == self.ticks

    def scrape(self):
        started = time.monotonic()
        self.scrapes.append(self.cluster.scrape())
        time.sleep(max(0, started + SCRAPE_INTERVAL - time.monotonic()))

    def prometheus(self):
        while not self.stop.is_set():
            self.scrape()


def restart_nodes(cluster, nodes, keep_data):
    for index in reversed(range(3)):
        nodes[index].delete()
        if not keep_data:
            shutil.rmtree(nodes[index].volumes["data"])
        nodes[index] = cluster.node(index).await_ready()
        probe = nodes[index].containers[1].spec["readinessProbe"]
        time.sleep((probe["successThreshold"] - 1) * probe["periodSeconds"])


@pytest.mark.long
def test_a_rollout_loses_nothing_and_only_an_outage_fires_an_alert(host):
    require("promtool")
    old = releases.binary(releases.last())
    cluster = Cluster(host)
    nodes = [pod.await_ready() for pod in [cluster.node(index, old) for index in range(3)]]
    servers = [cluster.start("Deployment", "redfence", old).await_ready() for _ in range(2)]
    leaders = [cluster.start("Deployment", "scheduler", old) for _ in range(2)]
    # A standby is never ready.
    until(lambda: any(pod.passes("readinessProbe") for pod in leaders))
    until(lambda: host.read("terms"))
    load = Load(cluster, servers, [old, BINARY, BINARY])
    with ThreadPoolExecutor() as pool:
        threads = [pool.submit(work) for work in (load.heartbeats, load.cron, load.prometheus)]
        try:
            for _ in range(2):
                servers.append(cluster.start("Deployment", "redfence").await_ready())
                assert servers.pop(0).delete() == [0]
            successors = [cluster.start("Deployment", "scheduler") for _ in range(2)]
            for leader in leaders:
                leader.delete()
            until(lambda: any(pod.passes("readinessProbe") for pod in successors))
            until(lambda: host.read("terms").split()[-2] == "start")
            terms = host.read("terms")
            for keep_data in (True, False):
                restart_nodes(cluster, nodes, keep_data)
        finally:
            load.stop.set()
        for thread in threads:
            thread.result()

    assert host.read("terms") == terms, "the leader has lost its term"
    events = terms.split()[::2]
    assert events == ["start", "stop"] * (len(events) // 2) + ["start"]
    assert load.ticks >= 3 and host.firing(load.scrapes, SCRAPE_INTERVAL) == set()

    for node in nodes[:2]:
        node.delete()
    for _ in range(9):
        load.scrape()
    assert "NoQuorum" in host.firing(load.scrapes, SCRAPE_INTERVAL)
    assert not any(pod.passes("readinessProbe") for pod in successors)
    print(f"{LEASES} leases, {load.ticks} ticks, {len(load.scrapes)} scrapes")
