"""The blocking and the async form of one client.

Both forms share their connections, heartbeat thread and server. Closing either closes both.
"""

from __future__ import annotations

from functools import cached_property
from types import TracebackType
from typing import Any, TypeVar

from .._async.client import AsyncBaseClient
from .._async.transport import AsyncTransport
from .._sync.client import BaseClient
from .._sync.transport import Transport

C = TypeVar("C")


class Twins:
    """Converts either form to the other."""

    _server: Any
    """The server that the client has started, which both forms keep running."""

    @cached_property
    def blocking(self) -> Client:
        """This client with blocking methods."""
        return _converted(self, Client, Transport)

    @cached_property
    def asynchronous(self) -> AsyncClient:
        """This client with async methods, for any event loop."""
        return _converted(self, AsyncClient, AsyncTransport)


class Client(Twins, BaseClient):
    """Locks and shared memory of one `redfence serve`.

    Before its first call, a client asks for the server's release with `GET /healthz`. Status 200 without the header
    `Redfence-Version` raises `Unsupported`, and no response counts as an outage. The call is then not sent. After any
    other response, such as a proxy's 401 or 404, it proceeds. The next call asks again if this one was not sent, or if
    the status was 408, 421, 425, 429 or 5xx.
    """

    def __enter__(self) -> Client:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


class AsyncClient(Twins, AsyncBaseClient):
    """Locks and shared memory of one `redfence serve`."""

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.aclose()


def _converted(client: Any, kind: type[C], transport_kind: type[object]) -> C:
    if isinstance(client, kind):
        return client
    twin, transport = object.__new__(kind), object.__new__(transport_kind)
    vars(transport).update(vars(client.transport))
    vars(twin).update(transport=transport, _server=client._server)
    return twin
