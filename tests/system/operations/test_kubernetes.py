"""The shipped manifests: on an API server, and their pods as plain processes."""

import copy

from api_server import ApiServer
from host import until
from pods import OBJECTS, Cluster


def test_an_api_server_accepts_the_manifests_as_restricted_workloads(host):
    server = ApiServer(host)
    assert {name: server.objections(item) for name, item in OBJECTS.items()} == dict.fromkeys(OBJECTS, [])

    wrong = copy.deepcopy(OBJECTS["Deployment", "redfence"])
    pod = wrong["spec"]["template"]["spec"]
    pod["hostPID"] = True
    assert "would violate PodSecurity" in str(server.objections(wrong))
    pod["restart"] = "Always"
    assert "restart: field not declared" in str(server.objections(wrong))


def test_each_selector_matches_one_workload():
    labels = [it["spec"]["template"]["metadata"]["labels"] for it in OBJECTS.values() if "replicas" in str(it)]
    labels += [{"statefulset.kubernetes.io/pod-name": f"redfence-nodes-{index}"} for index in range(3)]
    for name, item in OBJECTS.items():
        if selector := item.get("spec", {}).get("selector"):
            assert labels.count(selector.get("matchLabels", selector)) == 1, name


def test_the_pods_start_in_any_order_and_their_probes_tell_their_state(host):
    cluster = Cluster(host)
    server, leader = cluster.start("Deployment", "redfence"), cluster.start("Deployment", "scheduler")
    until(lambda: server.passes("livenessProbe") and leader.passes("livenessProbe"))
    assert not server.passes("startupProbe") and not leader.passes("readinessProbe")
    nodes = [cluster.node(index) for index in range(3)]
    for pod in (*nodes, server, leader):
        pod.await_ready()
    cluster.call(server, "POST", "/leases", json={"resource": "a", "wait_ms": 60_000}, timeout=90).raise_for_status()

    standby = cluster.start("Deployment", "scheduler")
    until(lambda: standby.passes("livenessProbe") and host.read("terms"))
    assert not standby.passes("readinessProbe")
    leader.delete()
    assert f"{leader.address}:" not in cluster.call(server, "GET", "/leaders/scheduler").text
    standby.await_ready()
    until(lambda: host.read("terms").split()[::2] == ["start", "stop", "start"])

    jobs = [cluster.start("CronJob", "report").containers[0].process for _ in range(2)]
    until(lambda: 0 in [job.poll() for job in jobs] and host.read("reports"))
    assert len(host.read("reports").split()) == 1

    redis, rejoin = nodes[0].containers
    redis.process.kill()
    redis.process.wait()
    nodes[1].await_ready()
    assert not rejoin.passes("readinessProbe")
