"""One HTTP request on a non-blocking socket. httptools (llhttp) parses the response.

An exchange never waits. A thread, an event loop or the heartbeat thread waits for it, and can hand
it to another of these midway, which is how a cancelled acquire learns of a late grant.
"""

from __future__ import annotations

import json
import os
import socket
import ssl
from collections.abc import Generator
from contextlib import suppress
from typing import Any, Literal

import httptools

from .._runtime.deadline import now
from ..errors import RedfenceError, Rejected, Unavailable, Unknown, Unsupported, _Misconfigured, from_answer
from .endpoint import Address, Endpoint

# How long a connection may be silent, in addition to the time that the server waits for a lock.
TIMEOUT = 15.0
CONNECT_TIMEOUT = 5.0

# OpenSSL's reasons for a handshake that fails again if it is repeated. In TLS 1.3, the refusal of a client's
# certificate arrives only after the request was sent.
_REFUSED_HANDSHAKE = (
    "CERTIFICATE",
    "UNKNOWN_CA",
    "HANDSHAKE_FAILURE",
    "PROTOCOL_VERSION",
    "UNSUPPORTED_PROTOCOL",
    "WRONG_VERSION_NUMBER",
)

# With these statuses, as with 500 and above, a proxy says nothing about the server behind it.
_TRY_AGAIN = (408, 421, 425, 429)

Need = Literal["read", "write", "lookup"]

_from_json = json.JSONDecoder().decode


class Response:
    """An HTTP response. Header names are in lower case."""

    def __init__(self, status_code: int, raw_headers: dict[bytes, bytes], content: bytes) -> None:
        self.status_code = status_code
        self.headers: dict[str, str] = {}
        for name, value in raw_headers.items():
            self.headers[name.decode("latin-1").lower()] = value.decode("latin-1")
        self.content = content
        self.is_success = 200 <= status_code < 300

    @property
    def text(self) -> str:
        """The body as text."""
        return self.content.decode(errors="replace")

    def json(self) -> Any:
        """The body as JSON."""
        try:
            return _from_json(self.content.decode())
        except ValueError:
            raise Unknown("the response is not JSON; check that the URL names a redfence server") from None


class Exchange:
    """Wait for what `need` names, at most `timeout` seconds, and call `advance`, until `need` is `None`."""

    def __init__(self, endpoint: Endpoint, request: bytes, timeout: float = TIMEOUT, reserved: bool = False) -> None:
        self.timeout = timeout
        self.need: Need | None = None
        self.sent = False
        """Whether the whole request has left. Until then the server cannot have applied it."""
        self._endpoint = endpoint
        self._socket: socket.socket | None = None
        self._reserved = reserved
        self._reusable = True
        self._response: Response | None = None
        self._error: Exception | None = None
        self._request_line = request[: request.find(b"\r")]
        self._steps = self._run(request)

    def fileno(self) -> int:
        """The descriptor to wait for."""
        assert self._socket is not None
        return self._socket.fileno()

    def advance(self, timed_out: bool = False) -> None:
        """Makes all the progress that is possible without waiting."""
        try:
            self.need = self._steps.throw(TimeoutError("timed out")) if timed_out else next(self._steps, None)
        except (OSError, httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            self.need, self._error = None, error.with_traceback(None)
        if self.need is None:
            self.close()

    def look_up(self) -> None:
        """Satisfies the need `lookup`. This can block."""
        try:
            self._endpoint.look_up()
        except (OSError, RedfenceError) as error:
            self._error = error

    def withdraw(self) -> None:
        """Tells the server to abandon the request. A response that is already on its way can still be read."""
        self._reusable = False
        if self._socket is not None:
            with suppress(OSError):
                # SSLSocket.shutdown would also stop decrypting.
                socket.socket.shutdown(self._socket, socket.SHUT_WR)

    def close(self) -> None:
        """Drops the connection of an unfinished exchange."""
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def result(self) -> Response:
        """The response if it reports success. Otherwise raises the matching exception."""
        if self._response is None:
            if isinstance(self._error, Unsupported):
                raise self._error
            if _is_refused_handshake(self._error):
                raise _Misconfigured(
                    f"TLS with {self._endpoint.label} failed: {self._error}; check the URL, certificates and verify="
                ) from self._error
            if self._error is not None and isinstance(self._error.__cause__, (_Misconfigured, Unsupported)):
                raise self._error.__cause__
            if self.sent:
                raise Unknown(f"{self._endpoint.label} gave no answer: {self._error}") from self._error
            raise Unavailable(f"{self._endpoint.label} cannot be reached: {self._error}") from self._error
        if not self._response.is_success:
            raise self._refusal(self._response)
        self._endpoint.has_succeeded = True
        return self._response

    def _refusal(self, response: Response) -> RedfenceError:
        error = from_answer(response.status_code, response.content)
        if response.status_code == 404 and isinstance(error, _Misconfigured) and self._endpoint.has_succeeded:
            # Some proxies drop the route of a server while it restarts.
            return Unavailable("HTTP 404 from a server that is not redfence")
        if response.status_code == 404 and error.problem.get("code") == "no_such_call" and b"%2F" in self._request_line:
            advice = "This client sent %2F; a proxy must forward the path without decoding it"
            error = Unsupported(f"{error}. {advice}", error.problem)
        if error.problem.get("code") == "no_such_call" and self._endpoint.upgrade_advice:
            return Unsupported(f"{error}; {self._endpoint.upgrade_advice}", error.problem)
        if type(error) is Rejected and "unknown field `" in str(error):
            advice = self._endpoint.upgrade_advice or "upgrade the server"
            return Unsupported(f"the server is older than this client, and lacks this feature ({error}); {advice}")
        kept = response.headers.get("redfence-idempotency-ms", "")
        if kept.isdecimal():
            error._receipt_seconds = int(kept) / 1000
        return error

    def _run(self, request: bytes) -> Generator[Need, None, None]:
        if self._endpoint.needs_probe and (yield from self._is_too_old()):
            self._error = _too_old(self._endpoint)
            return
        connection, self.sent = yield from self._send(request)
        yield "read"
        self._response = yield from self._receive(connection)

    def _is_too_old(self) -> Generator[Need, None, bool]:
        """Asks the server for its release. If no response arrives, the exchange fails with its request unsent."""
        timeout = self.timeout
        self.timeout = min(timeout, TIMEOUT)
        connection, _ = yield from self._send(self._endpoint.encode("GET", "/healthz"))
        yield "read"
        response = yield from self._receive(connection)
        self.close()
        self.timeout = timeout
        if response.status_code == 200:
            if "redfence-version" not in response.headers:
                return True
            self._endpoint.has_succeeded = True
        if response.status_code < 500 and response.status_code not in _TRY_AGAIN:
            self._endpoint.needs_probe = False
        return False

    def _send(self, request: bytes) -> Generator[Need, None, tuple[socket.socket, bool]]:
        """Returns the connection, and whether the whole request has left."""
        self._socket = connection = self._endpoint.take(self._reserved) or (yield from self._connect())
        try:
            unsent = memoryview(request)
            while unsent:
                try:
                    unsent = unsent[connection.send(unsent) :]
                except (BlockingIOError, ssl.SSLWantWriteError):
                    yield "write"
                except ssl.SSLWantReadError:
                    yield "read"
        except (ConnectionError, ssl.SSLError):
            # A server that refuses a large body responds and closes without reading it.
            self._reusable = False
        return connection, not unsent

    def _connect(self) -> Generator[Need, None, socket.socket]:
        timeout, self.timeout = self.timeout, min(self.timeout, CONNECT_TIMEOUT)
        try:
            try:
                return (yield from self._connect_to_any())
            except OSError:
                pass
            yield "lookup"
            lookup_error, self._error = self._error, None
            try:
                # A shared server can be running although the check of its version has failed.
                return (yield from self._connect_to_any())
            except OSError:
                if lookup_error is None:
                    raise
            raise OSError(str(lookup_error)) from lookup_error
        finally:
            self.timeout = timeout

    def _connect_to_any(self) -> Generator[Need, None, socket.socket]:
        failure = OSError("the host has no address")
        for address in self._endpoint.cached_addresses():
            try:
                return (yield from self._connect_to(address))
            except OSError as error:
                # A host's other address, on which nothing listens, must not hide a bad certificate.
                failure = failure if _is_refused_handshake(failure) else error
                self.close()
        raise failure

    def _connect_to(self, address: Address) -> Generator[Need, None, socket.socket]:
        family, location = address
        self._socket = connection = socket.socket(family)
        connection.setblocking(False)
        tcp = family in (socket.AF_INET, socket.AF_INET6)
        if tcp:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        try:
            connection.connect(location)
        except BlockingIOError:
            if not tcp:
                raise OSError("the server's backlog of connections is full") from None
            yield "write"
            if code := connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise OSError(code, os.strerror(code)) from None
        if self._endpoint.tls is None:
            return connection
        self._socket = secure = self._endpoint.tls.wrap_socket(
            connection, server_hostname=self._endpoint.host, do_handshake_on_connect=False
        )
        while True:
            try:
                secure.do_handshake()
                return secure
            except ssl.SSLWantReadError:
                yield "read"
            except ssl.SSLWantWriteError:
                yield "write"

    def _receive(self, connection: socket.socket) -> Generator[Need, None, Response]:
        """Call it once the connection is readable."""
        message = _Message()
        parser = httptools.HttpResponseParser(message)
        while not message.complete:
            try:
                data = connection.recv(65536)
            except (BlockingIOError, ssl.SSLWantReadError):
                yield "read"
                continue
            except ssl.SSLWantWriteError:
                yield "write"
                continue
            if not data:
                # A body without a declared length cannot be told from a truncated one, so it fails too.
                raise ConnectionError("the connection was closed")
            parser.feed_data(data)
            if parser.get_status_code() < 200:
                message.complete = False
        self._endpoint.last_answer = now()
        response = Response(parser.get_status_code(), message.headers, b"".join(message.body))
        closing = "close" in response.headers.get("connection", "").lower() or parser.get_http_version() != "1.1"
        if self._reusable and not closing:
            self._socket = None
            self._endpoint.give_back(connection, self._reserved)
        return response


def _too_old(endpoint: Endpoint) -> Unsupported:
    advice = endpoint.upgrade_advice or (
        "upgrade the servers first, and then their clients. If this server is up to date, check the URL, and that "
        "any proxy forwards GET /healthz and passes that header on"
    )
    return Unsupported(
        f"the server at {endpoint.label} is older than 0.9.0: its /healthz has no Redfence-Version header; {advice}"
    )


def _is_refused_handshake(error: Exception | None) -> bool:
    if isinstance(error, ssl.SSLCertVerificationError):
        return True
    reason = getattr(error, "reason", None) or ""
    return isinstance(error, ssl.SSLError) and any(part in reason for part in _REFUSED_HANDSHAKE)


class _Message:
    """Receives the parser's callbacks."""

    def __init__(self) -> None:
        self.complete = False
        self.headers: dict[bytes, bytes] = {}
        self.body: list[bytes] = []
        self.on_header = self.headers.__setitem__
        self.on_body = self.body.append

    def on_message_begin(self) -> None:
        self.complete = False

    def on_message_complete(self) -> None:
        self.complete = True
