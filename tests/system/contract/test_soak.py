"""The guides' programs together, through two servers behind HAProxy. The folder soak has the parts."""

import asyncio
from collections import Counter

import pytest
from harness import releases
from harness.programs import BINARY, CHECKOUT, require
from soak import judge
from soak.plan import draw
from soak.run import run


def test_a_short_seed_without_faults_keeps_the_promises():
    """This seed has most of the programs, and no function that hangs."""
    check(3855, draw(3855, seconds=6, has_faults=False), BINARY, CHECKOUT)


@pytest.mark.long
def test_a_seed_keeps_the_promises(soak_seed, pytestconfig, tmp_path):
    plan = draw(soak_seed, pytestconfig.option.seconds)
    if not pytestconfig.option.release:
        return check(soak_seed, plan, BINARY, CHECKOUT)
    release = releases.named(pytestconfig.option.release)
    releases.extract(release, tmp_path)
    check(soak_seed, plan, releases.binary(release), tmp_path)


def check(seed, plan, program, checkout):
    require("setsid")
    print(f"seed {seed} on {plan.store}")
    recorded = asyncio.run(run(plan, program, checkout))
    print("programs:", *sorted(loop["name"] for client in plan.clients.values() for loop in client.get("loops", [])))
    print("most runs of an update:", max((call.runs for call in recorded.of("update")), default=0))
    print(dict(Counter(call.kind for call in recorded.calls.values())))
    if lines := judge.report(recorded):
        pytest.fail("\n".join([f"--seeds={seed}, on {plan.store}:", *lines]), pytrace=False)
