"""Servers that come and go."""

from __future__ import annotations

import json
import os
import signal
import ssl
import subprocess
import sys
from pathlib import Path

import pytest
from harness.programs import require

import redfence
from redfence._runtime.deadline import now
from redfence.server import binary


def test_one_line_is_enough() -> None:
    with redfence.local() as rf:
        with rf.lock("r") as lease:
            assert lease.token > 0
        assert rf.memory.update("visits", lambda count: (count or 0) + 1) == 1
    with pytest.raises(redfence.RedfenceError, match="did not start"):
        redfence.local(nodes="nonsense://", store="in-process")


HOLDER = """
import sys, redfence
lease = redfence.Client(sys.argv[1]).acquire("tests/killed", ttl=2)
print(lease._tenure.deadline.until, flush=True)
sys.stdin.read()
"""


def test_the_next_one_is_in_when_a_holder_is_killed(rf: redfence.Client) -> None:
    command = [sys.executable, "-c", HOLDER, rf.url]
    holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert holder.stdout is not None
    promised = float(holder.stdout.readline())
    holder.kill()
    holder.communicate()
    try:
        rf.acquire("tests/killed", wait=0).release()
    except redfence.Busy as busy:
        assert (busy.seconds_left or 0) <= 2, "the lock outlives its TTL"
    with rf.lock("tests/killed"):
        assert promised < now()


def test_other_machines_need_tls_and_a_token(tmp_path: Path) -> None:
    require("openssl")
    key, certificate = tmp_path / "key.pem", tmp_path / "certificate.pem"
    make = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=redfence"
    names = ["-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1", "-keyout", str(key), "-out", str(certificate)]
    subprocess.run([*make.split(), *names], check=True, capture_output=True)
    tokens, token = tmp_path / "tokens.json", "a secret of this test"
    tokens.write_text(json.dumps([{"name": "test", "token": token, "rights": ["lock"]}]))
    arguments = ["serve", "--embedded", "3", "--listen", "0.0.0.0:0", "--tokens", str(tokens), "--stop-with-stdin"]
    tls = ["--tls-certificate", str(certificate), "--tls-key", str(key)]
    with subprocess.Popen([binary(), *arguments, *tls], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        assert server.stdout is not None
        url = server.stdout.readline().decode().strip().replace("0.0.0.0", "localhost")
        assert url.startswith("https://")
        trusted = ssl.create_default_context(cafile=str(certificate))
        with redfence.Client(url, token=token, verify=trusted) as rf, rf.lock("r") as lease:
            lease.check()
            with pytest.raises(redfence.Rejected, match="lacks the right"):
                rf.memory.write("r", 1)
        with redfence.Client(url, token="not a secret at all", verify=trusted) as rf:
            with pytest.raises(redfence.Rejected, match="unknown bearer token"):
                rf.acquire("r")
        with redfence.Client(url, token=token) as rf, pytest.raises(redfence.Unavailable, match="CERTIFICATE"):
            rf.acquire("r")


def test_writes_outlive_a_server_that_is_killed(tmp_path: Path) -> None:
    """The client sends its write again, to the next server at the same address."""
    store, socket = f"sqlite:{tmp_path}/memory", f"unix:{tmp_path}/socket"
    server = redfence.Server(store=store, listen=socket)
    with redfence.Client(socket) as rf:
        for expected in range(1, 6):
            os.kill(server._process.pid, signal.SIGKILL)
            server.stop()
            server = redfence.Server(store=store, listen=socket)
            assert rf.memory.update("count", lambda count: (count or 0) + 1) == expected
    server.stop()


def test_node_urls_are_not_on_the_command_line(server: redfence.Server, nodes: str, key: str) -> None:
    assert "redis://" not in str(server._process.args)
    with redfence.Client(server.url) as rf, rf.lock(key):
        status = subprocess.check_output([binary(), "status", key, "--json", "--nodes", nodes])
    assert json.loads(status)["state"] == "held"


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({"AUTH_TOKEN": "secret", "TOKEN": "17"}, "secret"),
        ({"TOKEN": "17"}, None),
    ],
)
def test_the_bearer_token_comes_from_the_environment(
    monkeypatch: pytest.MonkeyPatch, variables: dict[str, str], expected: str | None
) -> None:
    for name in ("AUTH_TOKEN", "TOKEN"):
        monkeypatch.delenv(f"REDFENCE_{name}", raising=False)
    for name, value in variables.items():
        monkeypatch.setenv(f"REDFENCE_{name}", value)
    assert redfence.Client("unix:unused").transport.token == expected
