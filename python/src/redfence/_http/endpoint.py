"""The address and credentials of a server, and the idle connections to it."""

from __future__ import annotations

import base64
import os
import socket
import ssl
import weakref
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import unquote, urlsplit

from .._runtime.deadline import now
from .._runtime.fork import PerProcess
from ..errors import Rejected, Unsupported
from .polling import ready
from .refusals import Refusal

DEFAULT_URL = "http://127.0.0.1:7420"

# Servers and proxies close idle connections. Reusing one at that moment makes an outcome unknown.
MAX_IDLE_SECONDS = 5.0
MAX_IDLE_CONNECTIONS = 32

DNS_CACHE_SECONDS = 30.0

Address = tuple[int, Any]

# A URL and a bearer token.
Identity = tuple[str, str | None]


class Endpoint:
    """One server. Any thread, event loop or forked child can use it. Proxy variables are ignored."""

    def __init__(self, url: str | None, token: str | None, verify: Any) -> None:
        self.url = (url or os.environ.get("REDFENCE_URL") or DEFAULT_URL).strip()
        self.token = token or os.environ.get("REDFENCE_AUTH_TOKEN")
        self.start_server: Callable[[], None] | None = None
        """Called before each address lookup, which follows every failure to connect and every change of that server."""
        self._known_server: tuple[int, int] | None = None
        self.upgrade_advice: str | None = None
        """How a server that this package has started is upgraded, if it turns out to be older."""
        self.needs_probe = True
        """Whether the server has yet to be asked for its release."""
        self.last_answer: float | None = None
        self.has_succeeded = False
        """Whether any request has succeeded, which shows that the URL is right."""
        self.closed = False
        self.refusal: Refusal | None = None
        self.socket_path = self.url.removeprefix("unix:") if self.url.startswith("unix:") else None
        try:
            parts = urlsplit("http://localhost" if self.socket_path else self.url)
            self._port = parts.port or (443 if parts.scheme == "https" else 80)
            authority = parts.netloc.rpartition("@")[2].encode("idna").decode()
            if parts.scheme not in ("http", "https") or not parts.hostname:
                raise ValueError
        except ValueError:
            raise Rejected(
                "the server URL must be http://HOST:PORT, https://HOST:PORT or unix:PATH; "
                "to use Redis directly, call redfence.shared(nodes=..., store=...)"
            ) from None
        self.host = parts.hostname
        self.label = self.url if self.socket_path else f"{parts.scheme}://{authority}"
        """The URL without credentials."""
        self.tls = _tls_context(verify) if parts.scheme == "https" else None
        self._root = parts.path.rstrip("/")
        headers = {"host": authority}
        if parts.username:
            credentials = unquote(f"{parts.username}:{parts.password or ''}")
            headers["authorization"] = f"Basic {base64.b64encode(credentials.encode()).decode()}"
        elif parts.password:
            # The form http://:TOKEN@HOST lets the URL of a private server admit other processes.
            self.token = unquote(parts.password)
            headers["authorization"] = f"Bearer {self.token}"
        elif self.token:
            headers["authorization"] = f"Bearer {self.token.strip()}"
        self.identity: Identity = (self.url.rstrip("/"), self.token)
        """The leases of one client cover the memory calls of every client with the same."""
        self._headers = _header_lines(headers)
        self._addresses: tuple[list[Address], float] = ([], 0.0)
        self._idle = PerProcess(self._new_pool)
        self._reserved = PerProcess(self._new_pool)

    def encode(self, method: str, target: str, headers: Mapping[str, str] | None = None, body: bytes = b"") -> bytes:
        """An HTTP/1.1 request. `target` is already percent-encoded."""
        more = _header_lines(headers) if headers else ""
        head = f"{method} {self._root}{target} HTTP/1.1\r\n{self._headers}{more}content-length: {len(body)}\r\n\r\n"
        return head.encode() + body

    def cached_addresses(self) -> list[Address]:
        """The addresses that are known without blocking."""
        if self.socket_path:
            # Another client may have started it, with an older release.
            has_changed = self.start_server is not None and self._present_server() != self._known_server
            return [] if has_changed else [(socket.AF_UNIX, self.socket_path)]
        addresses, expiry = self._addresses
        return addresses if now() < expiry else []

    def look_up(self) -> None:
        """Refreshes the addresses. This can block."""
        is_refused = False
        try:
            if self.start_server is not None and not self.closed:
                self.start_server()
        except Unsupported:
            is_refused = True
            raise
        finally:
            # A refused server counts as changed, so it is checked again and never connected to.
            self._known_server = None if is_refused else self._present_server()
        if not self.socket_path:
            found = socket.getaddrinfo(self.host, self._port, type=socket.SOCK_STREAM)
            self._addresses = [(each[0], each[4]) for each in found], now() + DNS_CACHE_SECONDS

    def note_server(self) -> None:
        """Records that the version of the present server has been checked."""
        self._known_server = self._present_server()

    def _present_server(self) -> tuple[int, int] | None:
        """Each server creates its socket anew."""
        with suppress(OSError):
            status = os.stat(self.socket_path or "")
            return status.st_ino, status.st_mtime_ns
        return None

    def reserve(self) -> None:
        """Keeps a descriptor for heartbeats. `take` closes this placeholder just before a connection is opened."""
        reserved = self._reserved.get()
        if not reserved and not self.closed:
            with suppress(OSError):
                reserved.append((socket.socket(), 0.0))

    def take(self, reserved: bool = False) -> socket.socket | None:
        """An idle connection that the server has not closed."""
        idle = (self._reserved if reserved else self._idle).get()
        while True:
            try:
                connection, expiry = idle.pop()
            except IndexError:
                return None
            if now() < expiry and not ready({connection.fileno(): False}, 0):
                return connection
            connection.close()

    def give_back(self, connection: socket.socket, reserved: bool = False) -> None:
        """Keeps a connection whose response has been read completely."""
        idle = (self._reserved if reserved else self._idle).get()
        if self.closed or len(idle) >= MAX_IDLE_CONNECTIONS:
            connection.close()
        else:
            idle.append((connection, now() + MAX_IDLE_SECONDS))

    def close(self) -> None:
        """Closes the idle connections of this process."""
        self.closed = True
        _close_all(self._idle.get())
        _close_all(self._reserved.get())

    def _new_pool(self) -> deque[tuple[socket.socket, float]]:
        idle: deque[tuple[socket.socket, float]] = deque()
        weakref.finalize(self, _close_all, idle)
        return idle


def _close_all(idle: deque[tuple[socket.socket, float]]) -> None:
    with suppress(IndexError):
        while True:
            idle.pop()[0].close()


def _header_lines(headers: Mapping[str, str]) -> str:
    lines = ""
    for name, value in headers.items():
        line = f"{name}: {value}"
        if not (line.isascii() and line.isprintable()):
            raise Rejected(f"the {name} header must consist of printable ASCII characters")
        lines += line + "\r\n"
    return lines


def _tls_context(verify: Any) -> ssl.SSLContext:
    if verify is False:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return context
    if verify is True:
        import certifi

        verify = os.environ.get("SSL_CERT_FILE") or os.environ.get("SSL_CERT_DIR") or certifi.where()
    if isinstance(verify, (str, os.PathLike)):
        if os.path.isdir(verify):
            return ssl.create_default_context(capath=verify)
        return ssl.create_default_context(cafile=verify)
    # Replacements such as truststore's context need not derive from the class in `ssl`.
    if not hasattr(verify, "wrap_socket"):
        raise TypeError("verify must be a bool, the path of CA certificates, or an ssl.SSLContext")
    custom: ssl.SSLContext = verify
    return custom
