"""What the parts of a client need of the whole, which imports them."""

from __future__ import annotations

from typing import Any, Protocol

from .transport import AsyncTransport


class AsyncClientLike(Protocol):
    """See the client for these members."""

    transport: AsyncTransport

    @property
    def name(self) -> str: ...

    @property
    def blocking(self) -> Any: ...

    @property
    def asynchronous(self) -> Any: ...

    async def locked(self, resource: str) -> bool: ...
