"""Locks and claims with an MCP client that opens a session for each call."""

import json
import signal
import subprocess
import time
from contextlib import contextmanager
from urllib.parse import quote

import httpx
import pytest
from harness.servers import Backend
from stdio_agent import agent
from support import LIMIT, eventually

import redfence
from redfence.server import binary

HELLO = {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}


class HttpAgent:
    def __init__(self, http):
        self.http = http
        http.headers["mcp-session-id"] = self._post("initialize", id=0, params=HELLO).headers["mcp-session-id"]
        self._post("notifications/initialized")

    def call(self, tool, **arguments):
        events = self._post("tools/call", id=1, params={"name": tool, "arguments": arguments}).text
        [answer] = [line.removeprefix("data:") for line in events.splitlines() if '"result"' in line]
        return json.loads(answer)["result"]["structuredContent"]

    def _post(self, method, **fields):
        return self.http.post("/mcp", json={"jsonrpc": "2.0", "method": method, **fields}).raise_for_status()


@contextmanager
def http_agent(url, token):
    headers = {"accept": "application/json, text/event-stream", "authorization": f"Bearer {token}"}
    with httpx.Client(base_url=url, headers=headers, timeout=LIMIT, trust_env=False) as http:
        yield HttpAgent(http)
        http.delete("/mcp").raise_for_status()


@pytest.fixture(scope="module")
def url(nodes, store_url, tmp_path_factory):
    clients = [
        {"name": "ann", "token": "a" * 32, "rights": ["lock", "read", "write"]},
        {"name": "bob", "token": "b" * 32, "rights": ["lock", "read", "write"]},
        {"name": "blind", "token": "c" * 32, "rights": ["write"]},
    ]
    tokens = tmp_path_factory.mktemp("tokens") / "tokens.json"
    tokens.write_text(json.dumps(clients))
    tokens.chmod(0o600)
    options = ["--nodes", nodes, "--store", store_url, "--tools=tasks", f"--tokens={tokens}", "--listen=127.0.0.1:0"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([binary(), "serve", "--stop-with-stdin", *options], text=True, **pipes) as server:
        yield server.stdout.readline().strip()


@pytest.fixture
def on_stdio(nodes, store_url):
    return lambda *options: agent("--nodes", nodes, "--store", store_url, "--tools=tasks", *options)


@pytest.fixture(params=["stdio", "http"])
def session(request, on_stdio):
    if request.param == "stdio":
        return on_stdio
    url = request.getfixturevalue("url")
    return lambda: http_agent(url, "a" * 32)


def once(session, tool, **arguments):
    with session() as model:
        return model.call(tool, **arguments)


def acquire(session, resource):
    return once(session, "lock_acquire", resource=resource, purpose="deploy", agent="first", wait_s=0)


def status(rf, resource):
    return rf.transport.call("GET", f"/v1/locks/{quote(resource, '')}").json()


def test_a_lock_lasts_for_its_hold_and_works_in_later_sessions(rf, session, key):
    lock = acquire(session, key)["lock_id"]
    assert status(rf, key)["ms_left"] > 240_000
    assert acquire(session, key)["code"] == "busy"

    read = once(session, "memory_read", key=key, lock_id=lock)
    assert read["locks_held"] == [{"lock_id": lock, "resource": key}]
    assert "code" not in once(session, "memory_update", key=key, value="1", expected_version=0, lock_id=lock)
    assert "code" not in once(session, "lock_extend", lock_id=lock)
    held = once(session, "lock_status", resource=key, lock_id=lock)
    assert (held["yours"], held["agent"], held["holder"]) == (True, "first", "deploy")

    assert "code" not in once(session, "lock_release", lock_id=lock)
    with rf.lock(key, wait=0):
        edit = {"key": key, "old": "1", "new": "2"}
        for tool, arguments in ("memory_edit", edit), ("lock_extend", {}), ("lock_release", {}):
            assert once(session, tool, lock_id=lock, **arguments)["code"] == "lock_lost"
    assert rf.memory.get(key) == 1


def test_a_task_is_claimed_and_completed_in_different_sessions(rf, session, request):
    tasks = rf.tasks(request.node.name)
    tasks.add("report")
    claim = once(session, "task_claim", queue=tasks.name)["claim_id"]
    assert "claim_id" not in once(session, "task_claim", queue=tasks.name)
    assert once(session, "task_read", queue=tasks.name, task="report")["state"] == "claimed"
    assert once(session, "task_complete", claim_id=claim)["completed"]


def test_a_session_of_several_calls_releases_only_what_it_acquired(rf, session, key):
    borrowed = acquire(session, f"{key}/borrowed")["lock_id"]
    with session() as model:
        model.call("lock_acquire", resource=f"{key}/own", purpose="test")
        model.call("lock_extend", lock_id=borrowed)
    eventually(lambda: not rf.locked(f"{key}/own"))
    assert rf.locked(f"{key}/borrowed")


def test_a_signal_releases_the_lock_of_a_single_call(rf, on_stdio, key):
    with on_stdio() as model:
        model.call("lock_acquire", resource=key, purpose="test")
        model.process.send_signal(signal.SIGTERM)
        model.process.wait(LIMIT)
    assert not rf.locked(key)


def test_a_forgotten_lock_ends_with_its_hold(rf, on_stdio, key):
    acquire(lambda: on_stdio("--max-hold=2s", "--ttl=1s"), key)
    with rf.lock(key, wait=LIMIT):
        pass


def test_the_end_of_a_hold_leaves_a_lock_that_another_session_has_extended(rf, on_stdio, key):
    with on_stdio() as other, on_stdio("--max-hold=3s") as first:
        lock = first.call("lock_acquire", resource=key, purpose="test")["lock_id"]
        assert other.call("lock_extend", lock_id=lock)["released_by_itself_after_s"] == 300
        # Without a pause, so that a call reports the loss while the server still asks the nodes about the lock.
        until = time.monotonic() + LIMIT
        while not any("lost" in held for held in first.call("memory_read", key=key)["locks_held"]):
            assert time.monotonic() < until
        with pytest.raises(redfence.Busy):
            rf.acquire(key, wait=1)


def test_a_grant_that_nobody_has_received_is_released(rf, on_stdio, key):
    lease = rf.acquire(key)
    with on_stdio() as model:
        model.start("lock_acquire", resource=key, purpose="test", wait_s=30)
        model.process.stdout.close()
        model.process.stdin.close()
        lease.release()
    with rf.lock(key, wait=LIMIT):
        pass


def test_a_value_for_which_the_server_had_no_room_authorizes_no_result(rf, url, key):
    rf.memory.raw.write(key, b"\x01" * (4 << 20))
    rf.tasks("no-room").add("t")
    with http_agent(url, "a" * 32) as model:
        claim = model.call("task_claim", queue="no-room")["claim_id"]
        assert "too large" in model.call("memory_read", key=key, claim_id=claim)["hint"]
        assert model.call("task_complete", claim_id=claim, results=[{"key": key, "value": "x"}])["code"] == "conflict"


def test_a_lock_id_needs_its_signature_and_the_name_of_its_token(rf, url, key):
    lock = acquire(lambda: http_agent(url, "a" * 32), key)["lock_id"]
    forged = lock[:10] + ("A" if lock[10] != "A" else "B") + lock[11:]
    for token, given, code in ("b", lock, "lock_lost"), ("a", forged, "lock_lost"), ("c", lock, "forbidden"):
        with http_agent(url, token * 32) as model:
            assert model.call("lock_release", lock_id=given)["code"] == code
    assert rf.locked(key)


def test_a_client_that_may_not_read_needs_only_the_version(rf, url, key):
    rf.memory.write(key, 1)
    with http_agent(url, "c" * 32) as model:
        assert model.call("memory_update", key=key, value="2", expected_version=1)["version"] == 2


def test_the_lock_of_a_file_lasts_too(on_stdio, tmp_path):
    file = tmp_path / "notes.md"
    file.write_text("a\n")

    def session():
        return on_stdio(f"--project={tmp_path}", "--allow-path=.")

    lock = acquire(session, "notes.md")["lock_id"]
    assert acquire(on_stdio, str(file))["code"] == "busy"
    assert once(session, "file_edit", path="notes.md", append="b", lock_id=lock)["outcome"] == "written"
    once(session, "lock_release", lock_id=lock)
    assert "lock_id" in acquire(on_stdio, str(file))
    assert file.read_text() == "a\nb\n"


def test_postgres_says_that_its_lock_needs_one_session(stack):
    postgres = Backend(stack, "postgres").url
    for _ in range(2):
        granted = acquire(lambda: agent("--backend", postgres, "--store=in-process"), "deploy")
        assert "ends with this MCP session" in granted["hint"]
