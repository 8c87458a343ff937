"""Fixtures for the release that the test module names in `OLD_VERSION`."""

import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest
from interfaces.program import Program
from released import binary, history

from .processes import CHECKOUT, CURRENT_BINARY, Client, Node


@pytest.fixture(scope="module")
def release(request: pytest.FixtureRequest) -> history.Release:
    return history.release(CHECKOUT, request.module.OLD_VERSION)


@pytest.fixture(scope="module")
def old_binary(release: history.Release) -> Path:
    return binary.build(CHECKOUT, release)


@pytest.fixture(scope="module")
def old_checkout(release: history.Release, tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("release")
    history.extract(CHECKOUT, release, folder)
    return folder


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[list[Node]]:
    with ExitStack() as stack:
        started = []
        for number in range(3):
            started.append(Node(tmp_path / f"node-{number}"))
            stack.callback(started[-1].stop)
        yield started


@pytest.fixture
def old(request: pytest.FixtureRequest, old_binary: Path, nodes: list[Node], tmp_path: Path) -> Client:
    urls = ",".join(f"redis://127.0.0.1:{node.port}" for node in nodes)
    client = Client(Program(old_binary, tmp_path, {"REDFENCE_NODES": urls}))
    # With a floor above the clock, only the counters of the nodes can supply larger tokens.
    client.run("init", f"--floor={time.time_ns() // 500}")
    assert [node.field("version") for node in nodes] == [request.module.NODE_RECORD] * 3
    return client


@pytest.fixture
def new(old: Client) -> Client:
    return Client(replace(old.program, binary=CURRENT_BINARY))
