"""The servers of a benchmark, on loopback."""

from __future__ import annotations

import multiprocessing
import os
import select
import socket
import subprocess
import tempfile
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

from redfence.server import binary


@contextmanager
def redis_server() -> Iterator[str]:
    """The URL of a Redis without persistence."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with tempfile.TemporaryDirectory() as folder, subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE) as node:
        try:
            if not any(b"Ready to accept" in line for line in node.stdout or ()):
                raise SystemExit("redis-server did not start")
            yield f"redis://127.0.0.1:{port}"
        finally:
            node.kill()


@contextmanager
def tls_server(redis_url: str, folder: Path) -> Iterator[str]:
    """The URL of `redfence serve` with TLS. Processes that start later trust its certificate."""
    certificate = folder / "certificate.pem"
    key = folder / "key.pem"
    subject = ["-subj", "/CN=benchmark", "-addext", "subjectAltName=IP:127.0.0.1"]
    request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", key, "-out", certificate]
    subprocess.run([*request, *subject], check=True, capture_output=True)
    os.environ["SSL_CERT_FILE"] = str(certificate)
    redis = ["--nodes", redis_url, "--allow-weak-quorum", "--store", f"{redis_url}?trust_settings=yes"]
    tls = ["--tls-certificate", certificate, "--tls-key", key]
    command = [binary(), "serve", "--listen", "127.0.0.1:0", *redis, *tls]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            yield next(iter(server.stdout or ())).strip()
        finally:
            server.kill()


@contextmanager
def delayed(url: str, seconds: float) -> Iterator[str]:
    """The URL of a proxy that delays each request to that Redis."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        proxy = multiprocessing.get_context("spawn").Process(target=forward, args=(listener, url, seconds))
        proxy.start()
        try:
            yield f"redis://127.0.0.1:{listener.getsockname()[1]}"
        finally:
            proxy.kill()
            proxy.join()


def forward(listener: socket.socket, url: str, delay: float) -> None:
    """Uses `select`, because the timers of asyncio round up to a millisecond."""
    partners: dict[socket.socket, socket.socket] = {}
    clients: set[socket.socket] = set()
    requests: deque[tuple[float, socket.socket, bytes]] = deque()
    while True:
        timeout = max(0.0, requests[0][0] - time.monotonic()) if requests else None
        for source in select.select([listener, *partners], [], [], timeout)[0]:
            if source is listener:
                client = listener.accept()[0]
                server = socket.create_connection(("127.0.0.1", urlsplit(url).port or 0))
                for end in (client, server):
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                partners |= {client: server, server: client}
                clients.add(client)
                continue
            data = b""
            with suppress(OSError):
                data = source.recv(1 << 18)
                if source in clients:
                    requests.append((time.monotonic() + delay, partners[source], data))
                else:
                    partners[source].sendall(data)
            if not data:
                del partners[source]
        while requests and requests[0][0] <= time.monotonic():
            _, server, data = requests.popleft()
            with suppress(OSError):
                server.sendall(data)
