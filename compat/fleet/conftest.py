"""Fixtures for the `release` that a mark of `released.marks` gives a test."""

import time
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest
from harness.programs import BINARY, CHECKOUT, require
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
def old(request: pytest.FixtureRequest, old_binary: Path, nodes: list[Node], tmp_path: Path) -> Client:
    urls = ",".join(node.url for node in nodes)
    client = Client(Program(old_binary, tmp_path, {"REDFENCE_NODES": urls}))
    # With a floor above the clock, only the counters of the nodes can supply larger tokens.
    client.run("init", f"--floor={time.time_ns() // 500}")
    assert [node.field("version") for node in nodes] == [request.module.NODE_RECORD] * 3
    return client


@pytest.fixture
def new(old: Client) -> Client:
    return Client(replace(old.program, binary=BINARY))
