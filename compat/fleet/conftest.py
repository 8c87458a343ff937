"""Fixtures for the `release` that a mark of `released.marks` gives a test."""

import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import httpx
import pytest
from harness.programs import BINARY, CHECKOUT, require
from harness.servers import Backend
from interfaces.program import Program
from released import binary, history

from .processes import Client, Node


@pytest.fixture
def old_binary(release: history.Release) -> Path:
    return binary.build(CHECKOUT, release)


@pytest.fixture
def old_checkout(release: history.Release, tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("release")
    history.extract(CHECKOUT, release, folder)
    return folder


@pytest.fixture
def nodes(stack: ExitStack, monkeypatch: pytest.MonkeyPatch) -> list[Node]:
    # Redis can restart itself only if it was started by its full path.
    monkeypatch.setenv("REDFENCE_REDIS_SERVER", require("redis-server"))
    return [Node(stack) for _ in range(3)]


@pytest.fixture
def node_record() -> str:
    """The version of the node record that the release writes."""
    return "3"


@pytest.fixture
def old(old_binary: Path, nodes: list[Node], node_record: str, tmp_path: Path) -> Client:
    urls = ",".join(node.url for node in nodes)
    client = Client(Program(old_binary, tmp_path, {"REDFENCE_NODES": urls}))
    # With a floor above the clock, only the counters of the nodes can supply larger tokens.
    client.run("init", f"--floor={time.time_ns() // 500}")
    assert [node.field("version") for node in nodes] == [node_record] * 3
    return client


@pytest.fixture
def new(old: Client) -> Client:
    return Client(replace(old.program, binary=BINARY))


@pytest.fixture(params=["old-first", "new-first"])
def clients(request: pytest.FixtureRequest, old: Client, new: Client) -> tuple[Client, Client]:
    return (old, new) if request.param == "old-first" else (new, old)


@pytest.fixture(params=["sqlite", "redis", "postgres"])
def store(request: pytest.FixtureRequest, nodes: list[Node], stack: ExitStack, tmp_path: Path) -> str:
    if request.param == "postgres":
        return str(Backend(stack, "postgres").store)
    return nodes[0].url if request.param == "redis" else f"sqlite:{tmp_path / 'memory.sqlite'}"


@pytest.fixture
def servers(clients: tuple[Client, Client], store: str) -> Iterator[tuple[httpx.Client, httpx.Client]]:
    """A server of each release on one store, whose queue `jobs` has the task `report`."""
    with clients[0].serve(f"--store={store}") as one, clients[1].serve(f"--store={store}") as other:
        one.post("/v1/tasks/jobs", json={"task": "report", "payload": ""}).raise_for_status()
        yield one, other
