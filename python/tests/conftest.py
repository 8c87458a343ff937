"""A real server on real Redis nodes."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from proxy import Proxy

import redfence

BUILT = Path(__file__).parents[2] / "target/debug/redfence"

if BUILT.exists():
    os.environ.setdefault("REDFENCE_BIN", str(BUILT))

for variable in ("URL", "NODES", "BACKEND", "STORE", "NAMESPACE"):
    os.environ.pop(f"REDFENCE_{variable}", None)
os.environ["REDFENCE_CONFIG"] = str(Path(__file__).with_name("config.toml"))


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


@contextmanager
def redis_server(program, folder):
    """Tries several ports, because another process can take a free one first."""
    for _ in range(10):
        port = free_port()
        command = [program, "--port", str(port), "--bind", "127.0.0.1", "--dir", folder, "--save", ""]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as node:
            try:
                if any(b"Ready to accept" in line for line in node.stdout):
                    yield f"redis://127.0.0.1:{port}"
                    return
            finally:
                node.kill()
    pytest.fail(f"{program} did not start")


@pytest.fixture(scope="session")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Three independent Redis servers, as `--nodes` wants them."""
    program = os.environ.get("REDFENCE_REDIS_SERVER", "redis-server")
    if shutil.which(program) is None:
        pytest.skip(f"{program} is not installed")
    with ExitStack() as servers:
        urls = ",".join(servers.enter_context(redis_server(program, tmp_path_factory.mktemp("node"))) for _ in range(3))
        subprocess.run([redfence.server.binary(), "init", "--nodes", urls], check=True)
        yield urls


@pytest.fixture(scope="session")
def server(nodes: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[redfence.Server]:
    store = tmp_path_factory.mktemp("store") / "memory.sqlite"
    server = redfence.Server(nodes=nodes, store=f"sqlite:{store}")
    yield server
    server.stop()


@pytest.fixture
def rf(server: redfence.Server) -> Iterator[redfence.Client]:
    with redfence.Client(server.url, name="test") as client:
        yield client


@pytest.fixture
def anyio_backend() -> str:
    """Coroutines run on asyncio."""
    return "asyncio"


@pytest.fixture
async def arf(server: redfence.Server) -> AsyncIterator[redfence.AsyncClient]:
    async with redfence.AsyncClient(server.url, name="async test") as client:
        yield client


@pytest.fixture
def key(request: pytest.FixtureRequest) -> str:
    """A name that only this test uses."""
    return f"tests/{request.node.name}"


@pytest.fixture
def proxy(server):
    with Proxy(server.url) as proxy:
        yield proxy
        proxy.shutdown()
    assert not proxy.rules, "a fault was never injected"


@pytest.fixture
def flaky(proxy):
    """A client behind `proxy`."""
    with redfence.Client(proxy.url) as client:
        yield client


@pytest.fixture(params=["blocking", "asynchronous"])
def either(request, flaky):
    """Each form of the client behind `proxy`."""
    return getattr(flaky, request.param)
