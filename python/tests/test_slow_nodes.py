"""A slow lock service costs time, not the lease, in Python, MCP and `run`."""

import signal
import subprocess
import threading
import time

import pytest
from harness.servers import Backend, Node
from stdio_agent import agent
from support import LIMIT, eventually, hasten

import redfence
from redfence.server import binary

TTL = 30


def option(url):
    return "nodes" if url.startswith("redis") else "backend"


def start_server(stack, url, store):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(f"REDFENCE_{option(url).upper()}", url)
        server = redfence.Server(store=store)
    stack.callback(server.stop)
    return stack.enter_context(redfence.Client(server.url))


def test_a_block_ends_normally_although_the_nodes_pause_during_its_release(stack):
    nodes = [Node(stack) for _ in range(3)]
    rf = start_server(stack, ",".join(node.url for node in nodes), "in-process")
    pids = " ".join(str(node._call("pid")) for node in nodes)
    with rf.lock("order", ttl=60) as lease:
        for node in nodes:
            node.send_signal(signal.SIGSTOP)
        stack.enter_context(subprocess.Popen(f"sleep 1; kill -CONT {pids}", shell=True))
    assert lease.lost_reason == "released"


def test_the_late_response_to_a_heartbeat_counts(flaky, proxy, key, monkeypatch):
    monkeypatch.setattr("redfence._leases.heartbeats.TIMEOUT", 0.1)
    is_repeated = threading.Event()

    def answer_late(forward):
        proxy.otherwise = lambda _: is_repeated.set() or b""
        assert is_repeated.wait(LIMIT)
        return forward()

    lease = flaky.acquire(key, ttl=300)
    granted = lease._tenure.deadline.until
    proxy.once("/heartbeat", answer_late)
    hasten(lease)
    eventually(lambda: lease._tenure.deadline.until > granted)
    proxy.otherwise = lambda forward: forward()
    assert lease.release() == "released"


def hold_every_kind(rf, count):
    rf.tasks("work").add("task")
    return [
        *(rf.acquire(f"lock/{number}", ttl=TTL) for number in range(count)),
        rf.semaphore("permits", 2, ttl=TTL).acquire(),
        rf.read_lock("read", ttl=TTL).acquire(),
        rf.write_lock("written", ttl=TTL).acquire(),
        rf.election("leader", ttl=TTL).campaign().acquire(),
        rf.tasks("work").claim("worker", TTL),
    ]


def release_every_kind(leases):
    *locks, claim = leases
    assert "not_held" not in [lock.release() for lock in locks]
    claim.complete()


def test_every_kind_of_lease_is_extended_by_slow_replies(stack):
    backend = Backend(stack, "redis")
    leases = hold_every_kind(start_server(stack, backend.url, backend.store), 1)
    # The drift allowance of a slow request can exceed the time since the grant.
    for lease in leases:
        lease._tenure.deadline.until -= 1
    granted = [lease._tenure.deadline.until for lease in leases]
    backend.delay(0.7)
    for lease in leases:
        lease.extend(TTL)
    assert all(lease._tenure.deadline.until > before for lease, before in zip(leases, granted, strict=True))
    backend.delay(0)
    release_every_kind(leases)


def start_job(stack, url, name):
    command = ["sh", "-c", "echo started; read x"]
    arguments = [binary(), "run", name, f"--{option(url)}={url}", f"--ttl={TTL}s", "--", *command]
    job = stack.enter_context(subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
    assert job.stdout.readline() == "started\n"
    return job


def start_holders(stack, backend, count):
    """Returns the leases of Python, the jobs of `run`, and an MCP agent with its lock IDs."""
    rf = start_server(stack, backend.url, backend.store)
    service = f"--{option(backend.url)}={backend.url}"
    model = stack.enter_context(agent(service, "--store=in-process", f"--ttl={TTL}s"))
    locks = [model.call("lock_acquire", resource=f"mcp/{number}", purpose="work") for number in range(count)]
    jobs = [start_job(stack, backend.url, f"run/{number}") for number in range(count)]
    return hold_every_kind(rf, count), jobs, model, [lock["lock_id"] for lock in locks]


@pytest.mark.long
@pytest.mark.parametrize(("kind", "count"), [("redis", 20), ("etcd", 5), ("zookeeper", 5), ("postgres", 2)])
def test_holders_outlast_three_ttls_of_slow_replies(stack, kind, count):
    backend = Backend(stack, kind)
    leases, jobs, model, lock_ids = start_holders(stack, backend, count)
    stack.enter_context(leases[-1])
    backend.delay(2 if kind == "redis" else 1.2)
    time.sleep(3 * TTL)
    assert [(lease.resource, lease.lost_reason) for lease in leases if not lease.held] == []
    for job in jobs:
        print(file=job.stdin, flush=True)
    assert [job.wait(LIMIT) for job in jobs] == [0] * count
    assert [answer for lock_id in lock_ids if "code" in (answer := model.call("lock_release", lock_id=lock_id))] == []
    release_every_kind(leases)


@pytest.mark.long
def test_jobs_outlast_silent_connections_to_the_slowest_nodes(stack):
    backend = Backend(stack, "redis")
    jobs = []
    # The connections die at another point of each job's cycle of extensions.
    for number in range(10):
        jobs.append(start_job(stack, backend.url, f"run/{number}"))
        time.sleep(TTL / 30)
    backend.delay(TTL * 0.08)
    time.sleep(TTL / 3)
    backend.abandon()
    backend.delay(TTL * 0.08)
    time.sleep(TTL)
    assert [job.poll() for job in jobs] == [None] * len(jobs)


@pytest.mark.long
def test_holders_that_are_cut_off_are_told_within_their_ttl(stack):
    backend = Backend(stack, "redis")
    leases, jobs, model, lock_ids = start_holders(stack, backend, 3)
    with pytest.raises(redfence.ClaimLost), leases[-1]:
        backend.black_hole()
        time.sleep(TTL)
    assert not any(lease.held for lease in leases)
    eventually(lambda: all(job.poll() for job in jobs))
    assert {model.call("lock_extend", lock_id=lock_id)["code"] for lock_id in lock_ids} == {"lock_lost"}
