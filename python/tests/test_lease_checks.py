"""When a server checks the lease of a write, on one Redis that is both the node and the store."""

import re
from contextlib import ExitStack

import pytest
import redis
from harness.servers import Node
from support import eventually
from test_updates import increment

import redfence
from redfence._sync.transport import path


@pytest.fixture(scope="module")
def deployment():
    with ExitStack() as stack:
        node = Node(stack, "appendonly no")
        client = stack.enter_context(redfence.local(nodes=[node.url], store=f"{node.url}?trust_settings=yes"))
        client.memory.update("the first call loads the scripts", increment, lock=True)
        yield client, stack.enter_context(redis.Redis.from_url(node.url))


@pytest.fixture
def rf(deployment):
    return deployment[0]


@pytest.fixture
def scripts(deployment):
    """The scripts that a function runs. A slow moment adds some, so the tests wait for a run without one."""

    def total():
        statistics = deployment[1].info("commandstats")
        return sum(row["calls"] for name, row in statistics.items() if re.fullmatch("cmdstat_eval(sha)?", name))

    def count(work):
        before = total()
        work()
        return total() - before

    return count


def test_the_block_runs_four(rf, key, scripts):
    def block():
        with rf.lock(key):
            rf.memory.write(key, rf.memory.get(key, 0) + 1)

    eventually(lambda: scripts(block) == 4)


@pytest.mark.parametrize("condition", ["if-match", "redfence-read-version", "none", "redfence-guard"])
def test_only_a_write_with_a_token_and_a_version_relies_on_a_recent_confirmation(rf, deployment, key, condition):
    def is_applied_after_a_loss(pause):
        version = rf.memory.read(key).version
        lease = rf.acquire(key, renew=False)
        headers = {
            "if-match": {"redfence-lease": lease.id, "if-match": f'"{version}"'},
            "redfence-read-version": {"redfence-lease": lease.id, "redfence-read-version": str(version)},
            "none": {"redfence-lease": lease.id},
            "redfence-guard": {"redfence-guard": lease.id},
        }[condition]
        assert deployment[1].delete(key)
        eventually(lambda granted=lease.remaining: lease.remaining <= granted - pause)
        try:
            return bool(rf.transport.call("PUT", path("memory", key), headers=headers, content=b"1"))
        except redfence.LeaseLost:
            return False
        finally:
            lease.release()

    rf.memory.write(key, 0)
    if condition in ("if-match", "redfence-read-version"):
        eventually(lambda: is_applied_after_a_loss(0))
        assert not is_applied_after_a_loss(0.01)
    else:
        assert not any(is_applied_after_a_loss(0) for _ in range(20))
