"""A server continues from the `--data-dir` of a release, and accepts the lease id that the release issued."""

import json
import shutil
import struct
import subprocess
import sys
import time
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import httpx
import pytest
from interfaces.program import PATIENT, TIMEOUT, next_document
from released.history import releases

CHECKOUT = Path(__file__).parents[2]

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="setting the server's clock needs LD_PRELOAD"),
    # The first two releases have no --data-dir.
    pytest.mark.parametrize("release", releases(CHECKOUT)[2:], ids=lambda release: release.version),
]


@pytest.fixture
def recorded(release):
    return CHECKOUT / "tests/upgrade/fixtures" / release.commit


@pytest.fixture
def lease(recorded):
    return json.loads((recorded / "lease.json").read_text())


@pytest.fixture
def serve(program, recorded, tmp_path):
    """Starts a server on a copy of the directory, with its clock at some seconds after the recording."""
    source, library = CHECKOUT / "crates/redfence-testing/src/servers/shifted_clock.c", tmp_path / "clock.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
    shutil.copytree(recorded / "data-dir", tmp_path / "data")
    shifted = replace(program, environment={"LD_PRELOAD": str(library), "REDFENCE_CLOCK": str(tmp_path / "clock")})

    @contextmanager
    def start(seconds):
        shift = int((recorded / "lease.time").read_text()) + seconds - time.time()
        (tmp_path / "clock").write_bytes(struct.pack("q", int(shift * 1e6)))
        options = ["--listen=127.0.0.1:0", "--max-ttl=1h", "--json", PATIENT]
        with (
            shifted.start("serve", f"--data-dir={tmp_path / 'data'}", *options) as server,
            httpx.Client(base_url=next_document(server)["url"], timeout=TIMEOUT, trust_env=False) as http,
        ):
            yield http

    return start


def acquire(http, resource):
    return http.post("/v1/leases", json={"resource": resource, "ttl_ms": 60_000})


def test_a_held_lease_continues(serve, lease):
    path = f"/v1/leases/{lease['lease_id']}"
    with serve(60) as http:
        rival = acquire(http, "held")
        assert rival.status_code == 409 and "recorded" in rival.json()["holder"], rival.text
        assert http.post(f"{path}/heartbeat").raise_for_status().json()["validity_ms"] > 3_000_000
        http.put("/v1/memory/key", content="value", headers={"redfence-lease": lease["lease_id"]}).raise_for_status()
        http.delete(path).raise_for_status()
        assert http.post(f"{path}/heartbeat").status_code == 410
        assert acquire(http, "held").raise_for_status().json()["token"] > lease["token"]


def test_a_lease_expires_while_no_server_runs(serve, lease):
    with serve(2 * 3600) as http:
        assert http.post(f"/v1/leases/{lease['lease_id']}/heartbeat").status_code == 410
        assert acquire(http, "held").raise_for_status().json()["token"] > lease["token"]


def test_tokens_continue_from_the_log(serve, lease):
    """A new node starts its tokens at the time, so with an earlier clock only the log can supply larger ones."""
    with serve(-3600) as http:
        assert acquire(http, "released").raise_for_status().json()["token"] > lease["token"]
