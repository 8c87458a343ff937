"""A server continues from the `--data-dir` of a release, and accepts the lease id that the release issued."""

import json
import shutil
import struct
import subprocess
import sys
import time
from contextlib import contextmanager
from dataclasses import replace

import httpx
import pytest
from harness.programs import CHECKOUT, require
from harness.releases import since
from program import PATIENT, TIMEOUT, next_document

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="setting the server's clock needs LD_PRELOAD")


@pytest.fixture
def lease(recorded):
    return json.loads((recorded / "lease.json").read_text())


@pytest.fixture
def serve(program, recorded, tmp_path):
    """Starts a server on a copy of the directory, with its clock at some seconds after the recording."""
    source, library = CHECKOUT / "tests/support/redfence-testing/src/servers/shifted_clock.c", tmp_path / "clock.so"
    subprocess.run([require("cc"), "-shared", "-fPIC", "-o", library, source], check=True)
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


def acquire(http, resource, **fields):
    return http.post("/v1/leases", json={"resource": resource, "ttl_ms": 60_000, **fields})


@since("0.3.0")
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


@since("0.3.0")
def test_a_held_lease_outlasts_crashes_of_the_new_server(serve, lease):
    path = f"/v1/leases/{lease['lease_id']}"
    for seconds in (60, 600):
        with serve(seconds) as http:
            assert acquire(http, "held").status_code == 409
            http.post(f"{path}/heartbeat").raise_for_status()
    with serve(1200) as http:
        assert http.delete(path).raise_for_status().json()["outcome"] == "released"
        assert acquire(http, "held").raise_for_status().json()["token"] > lease["token"]


@since("0.3.0")
def test_a_lease_expires_while_no_server_runs(serve, lease):
    with serve(2 * 3600) as http:
        assert http.post(f"/v1/leases/{lease['lease_id']}/heartbeat").status_code == 410
        assert acquire(http, "held").raise_for_status().json()["token"] > lease["token"]


@since("0.3.0")
def test_tokens_continue_from_the_log(serve, lease):
    """A new node starts its tokens at the time, so with an earlier clock only the log can supply larger ones."""
    with serve(-3600) as http:
        assert acquire(http, "released").raise_for_status().json()["token"] > lease["token"]


@since("0.9.0")
def test_the_memory_continues(serve, lease):
    with serve(60) as http:
        assert http.get("/v1/memory/plan").text == "recorded"
        written = http.put("/v1/memory/plan", content="revised", headers={"redfence-lease": lease["lease_id"]})
        assert written.raise_for_status().json()["version"] == 2


@since("0.4.0")
def test_a_reader_excludes_writers_until_it_expires(serve, recorded):
    slot = json.loads((recorded / "reader.json").read_text())["resource"]
    with serve(60) as http:
        assert acquire(http, "catalog", mode="write").status_code == 409
        assert acquire(http, "catalog", mode="read").raise_for_status().json()["resource"] != slot
    with serve(2 * 3600) as http:
        acquire(http, "catalog", mode="write").raise_for_status()


@since("0.4.0")
def test_a_term_continues_with_its_value(serve, recorded):
    term = json.loads((recorded / "term.json").read_text())
    path = f"/v1/leases/{term['lease_id']}"
    with serve(60) as http:
        leader = http.get("/v1/leaders/scheduler").raise_for_status().json()["leader"]
        assert (leader["token"], leader["value"]) == (term["token"], "recorded leader")
        assert acquire(http, "scheduler", mode="leader").status_code == 409
        http.post(f"{path}/heartbeat").raise_for_status()
        http.delete(path).raise_for_status()
        assert acquire(http, "scheduler", mode="leader").raise_for_status().json()["token"] > term["token"]
