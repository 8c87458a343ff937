"""A shared server defers syncs, beside servers and clients that do not know of that."""

import os
import subprocess
import sys
from contextlib import contextmanager

import httpx
import pytest
from harness import releases
from harness.programs import BINARY
from harness.syncs import LOG, Syncs
from program import TIMEOUT

import redfence

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="recording the syncs needs LD_PRELOAD")

OLD_HOLDER = """
import sys, redfence
with redfence.shared(directory=sys.argv[1]) as rf, rf.lock("client", min_hold=1):
    print("held", flush=True)
    sys.stdin.read()
"""


@pytest.fixture(params=["current", pytest.param("0.9.0", marks=pytest.mark.long)])
def opener(request):
    return BINARY if request.param == "current" else releases.binary(releases.named(request.param))


@contextmanager
def serve(binary, directory):
    command = [binary, "serve", f"--data-dir={directory}", "--listen=127.0.0.1:0", "--stop-with-stdin"]
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server,
        httpx.Client(base_url=server.stdout.readline().strip(), timeout=TIMEOUT, trust_env=False) as http,
    ):
        yield http


def acquire(http, resource):
    return http.post("/v1/leases", json={"resource": resource})


def test_a_server_that_syncs_everything_repeats_no_token_and_keeps_what_was_synced(opener, tmp_path, monkeypatch):
    monkeypatch.setenv("REDFENCE_BIN", str(BINARY))
    syncs = Syncs(tmp_path, monkeypatch)
    directory = tmp_path / "data"
    # The log begins with a counter, which must not outlast the shared server's start.
    with serve(opener, directory) as http:
        lease = acquire(http, "count").raise_for_status().json()
        http.delete(f"/v1/leases/{lease['lease_id']}").raise_for_status()
    leases = []
    with redfence.shared(directory=directory) as rf, rf.lock("long", ttl=300):
        # The log grows by several pages.
        for count in range(20):
            with rf.lock("count") as lease:
                leases.append(lease)
                rf.memory.write("count", count)
        cut = syncs.copy_as_after_power_cut(directory)
        zeroed = syncs.copy_as_after_power_cut(directory)
        os.truncate(zeroed / LOG, (directory / LOG).stat().st_size)
        with rf.lock("short", ttl=14):
            killed = syncs.copy_as_after_kill(directory)
    for copy, held in [(killed, "short"), (cut, "long"), (zeroed, "long")]:
        with serve(opener, copy) as http:
            assert acquire(http, held).status_code == 409
            # A lease whose release was lost would last until its TTL ends.
            for lease in leases:
                http.delete(f"/v1/leases/{lease.id}").raise_for_status()
            assert acquire(http, "count").raise_for_status().json()["token"] > leases[-1].token
            assert http.get("/v1/memory/count").text == "19"


@pytest.mark.long
def test_the_short_holds_of_0_9_0_survive_a_power_cut(tmp_path, monkeypatch):
    release = releases.named("0.9.0")
    old_binary = releases.binary(release)
    releases.extract(release, tmp_path / "release")
    monkeypatch.setenv("REDFENCE_BIN", str(BINARY))
    syncs = Syncs(tmp_path, monkeypatch)
    directory = tmp_path / "data"
    environment = {**os.environ, "PYTHONPATH": str(tmp_path / "release/python/src")}
    job = ["sh", "-c", "echo held; cat"]
    holders = {
        "client": [sys.executable, "-c", OLD_HOLDER, directory],
        "run": [old_binary, "run", f"--shared={directory}", "run", "--min-hold=10ms", "--", *job],
    }
    with redfence.shared(directory=directory) as rf:
        # The first grant syncs a bound of the tokens.
        rf.acquire("first").release()
        for name, command in holders.items():
            with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment) as holder:
                assert holder.stdout.readline() == b"held\n"
                with serve(BINARY, syncs.copy_as_after_power_cut(directory)) as http:
                    assert acquire(http, name).status_code == 409
