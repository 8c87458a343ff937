"""A server behind a URL is asked for its release before the first call, and is refused if it names none."""

from __future__ import annotations

import multiprocessing
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from proxy import response
from support import LIMIT, done, entered, eventually

import redfence
from redfence._tasks import cleanup

pytestmark = pytest.mark.anyio

PROBE = "GET /healthz"
WRITE = "PUT /v1/memory/key"

OLD = response(200, b"ok\n")
CURRENT = response(200, b"ok\n", [("redfence-version", "0.9.0")])


class MockServer(ThreadingHTTPServer):
    """Records its requests. It answers /healthz with `health`, and any other request like a successful write."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.requests: list[str] = []
        self.health = OLD
        self.may_answer = threading.Event()
        self.may_answer.set()


class Handler(BaseHTTPRequestHandler):
    server: MockServer

    def answer(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        health = self.server.health
        self.server.requests.append(f"{self.command} {self.path}")
        self.server.may_answer.wait(LIMIT)
        if self.path.endswith("/healthz"):
            self.wfile.write(health)
        else:
            self.wfile.write(response(200, b'{"version": 1}'))

    do_GET = do_PUT = do_POST = do_DELETE = answer


@pytest.fixture
def mock() -> Iterator[MockServer]:
    with MockServer() as mock:
        threading.Thread(target=mock.serve_forever, args=[0.02], daemon=True).start()
        yield mock
        mock.may_answer.set()
        mock.shutdown()


@pytest.fixture(params=["blocking", "asynchronous"])
def client(request: pytest.FixtureRequest, mock: MockServer) -> Iterator[Any]:
    with redfence.Client(mock.url) as client:
        yield getattr(client, request.param)


def watch(client: Any) -> Any:
    changes = client.election("name").watch()
    return next(changes) if hasattr(changes, "__next__") else anext(changes)


async def lock_two(client: Any) -> None:
    async with entered(client.lock_in_order(["a", "b"], wait=None)):
        pass


CALLS: dict[str, Callable[[Any], Any]] = {
    "read": lambda client: client.memory.get("key"),
    "write": lambda client: client.memory.write("key", 1),
    "update": lambda client: client.memory.update("key", lambda _: 1),
    "locked update": lambda client: client.memory.update("key", lambda _: 1, lock=True),
    "update_all": lambda client: client.memory.update_all(["a", "b"], dict),
    "acquire": lambda client: client.acquire("name", wait=None),
    "lock_in_order": lock_two,
    "lead": lambda client: client.election("name").lead(print),
    "watch": watch,
    "claim": lambda client: client.tasks("queue").claim("worker", wait=None),
    "work": lambda client: client.tasks("queue").work(print, forever=True),
    "reserve": lambda client: client.budget("name").reserve(1, wait=None),
}


@pytest.mark.parametrize("call", CALLS)
async def test_an_old_server_is_refused_at_once_and_gets_no_call(mock: MockServer, client: Any, call: str) -> None:
    with pytest.raises(redfence.Unsupported, match="upgrade the servers first.*proxy"):
        await done(CALLS[call](client))
    assert set(mock.requests) == {PROBE}


async def test_a_ticket_is_not_resumed_at_an_old_server(
    mock: MockServer, client: Any, rf: redfence.Client, key: str
) -> None:
    with pytest.raises(redfence.Unsupported):
        await done(client.resume(rf.acquire(key).detach()).acquire())
    assert mock.requests == [PROBE]


def test_requests_in_the_background_are_refused_too(mock: MockServer) -> None:
    with redfence.Client(mock.url) as client:
        heartbeats = client.transport.heartbeats.get()
        heartbeats.release("/v1/leases/id")
        cleanup.send(client.transport.endpoint, "/v1/tasks/queue/give-back", {})
        eventually(lambda: len(mock.requests) == 2)
        eventually(lambda: not heartbeats._has_work() and not cleanup.running(client.transport.endpoint))
    assert mock.requests == [PROBE, PROBE]


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_is_refused_too(mock: MockServer) -> None:
    def write() -> None:
        with pytest.raises(redfence.Unsupported):
            client.memory.write("key", 1)

    with redfence.Client(mock.url) as client:
        child = multiprocessing.get_context("fork").Process(target=write)
        child.start()
        child.join(LIMIT)
        child.kill()
    assert child.exitcode == 0
    assert mock.requests == [PROBE]


def test_the_probe_follows_the_root_path_and_the_message_has_no_secret(mock: MockServer) -> None:
    url = mock.url.replace("//", "//user:secret@") + "/prefix/"
    with redfence.Client(url) as client, pytest.raises(redfence.Unsupported) as refusal:
        client.memory.write("key", 1)
    assert mock.url in str(refusal.value)
    assert "secret" not in str(refusal.value)
    assert mock.requests == ["GET /prefix/healthz"]


def test_a_private_server_that_is_too_old_names_the_program(
    mock: MockServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = tmp_path / "redfence"
    program.write_text(f"#!/bin/sh\necho {mock.url}\n")
    program.chmod(0o755)
    monkeypatch.setenv("REDFENCE_BIN", str(program))
    with redfence.local(use_environment=False) as client, pytest.raises(redfence.Unsupported, match="REDFENCE_BIN"):
        client.memory.write("key", 1)
    assert mock.requests == [PROBE]


async def test_the_same_client_works_after_the_upgrade(mock: MockServer, client: Any) -> None:
    for _ in range(2):
        with pytest.raises(redfence.Unsupported):
            await done(client.memory.write("key", 1))
    mock.health = CURRENT
    assert await done(client.memory.write("key", 1)) == 1
    assert mock.requests == [PROBE, PROBE, PROBE, WRITE]


@pytest.mark.parametrize(
    "health",
    [CURRENT, *(response(status, b"") for status in (204, 301, 401, 403, 404))],
    ids=["current", "204", "301", "401", "403", "404"],
)
async def test_an_answer_settles_it_for_both_forms(mock: MockServer, client: Any, health: bytes) -> None:
    mock.health = health
    await done(client.memory.write("key", 1))
    client.blocking.memory.write("key", 1)
    await client.asynchronous.memory.write("key", 1)
    assert mock.requests == [PROBE, WRITE, WRITE, WRITE]


@pytest.mark.parametrize("status", [408, 429, 500, 503])
async def test_an_outage_at_a_proxy_refuses_nothing_and_settles_nothing(
    mock: MockServer, client: Any, status: int
) -> None:
    mock.health = response(status, b"")
    await done(client.memory.write("key", 1))
    mock.health = OLD
    with pytest.raises(redfence.Unsupported):
        await done(client.memory.write("key", 1))
    assert mock.requests == [PROBE, WRITE, PROBE]


async def test_a_lost_response_leaves_the_call_unsent(
    mock: MockServer, client: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    for form in ("_sync", "_async"):
        monkeypatch.setattr(f"redfence.{form}.transport.RETRY_FOR", 0)
    mock.health = b""
    with pytest.raises(redfence.Unavailable):
        await done(client.memory.write("key", 1))
    mock.health = OLD
    with pytest.raises(redfence.Unsupported):
        await done(client.memory.write("key", 1))
    assert mock.requests == [PROBE, PROBE]


async def test_a_silent_server_costs_only_the_timeout_of_the_call(
    mock: MockServer, client: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    # With a timeout of its own, the probe would outlast the silence.
    monkeypatch.setattr("redfence._http.exchange.TIMEOUT", 2 * LIMIT)
    mock.may_answer.clear()
    with pytest.raises(redfence.Unavailable, match="timed out"):
        await done(client.transport.call("PUT", "/v1/memory/key", timeout=0.1))
    mock.may_answer.set()
    with pytest.raises(redfence.Unsupported):
        await done(client.memory.write("key", 1))
    assert set(mock.requests) == {PROBE}


def test_a_call_that_the_server_lacks_is_unsupported(rf: redfence.Client) -> None:
    with pytest.raises(redfence.Unsupported) as refusal:
        rf.transport.call("GET", "/v1/a-later-call")
    assert refusal.value.problem["code"] == "no_such_call"
