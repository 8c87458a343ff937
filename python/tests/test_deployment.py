"""Short runs of the drills in deploy/drills."""

import subprocess
import sys

import pytest
from harness.programs import BINARY, CHECKOUT, require

DRILLS = CHECKOUT / "deploy/drills"


@pytest.mark.parametrize(
    ("drill", "programs", "result"),
    [
        ("failover", ["haproxy", "openssl", "redis-cli"], "counter 30; all 12 leases kept"),
        ("overload", [], "all 3 leases kept"),
        ("heartbeats", [], "20 leases, another server"),
    ],
)
def test_no_lease_is_lost(drill, programs, result, monkeypatch):
    monkeypatch.delenv("REDFENCE_CONFIG")
    for program in ["prlimit", "redis-server", *programs]:
        require(program)
    assert result in subprocess.check_output([sys.executable, DRILLS / f"{drill}.py", BINARY, "--small"], text=True)
