"""What the parts of a client need of the whole, which imports them."""

# Written by make_sync.py from _async: change that.

from __future__ import annotations

from typing import Any, Protocol

from .transport import Transport


class ClientLike(Protocol):
    """See the client for these members."""

    transport: Transport

    @property
    def name(self) -> str: ...

    @property
    def blocking(self) -> Any: ...

    @property
    def asynchronous(self) -> Any: ...

    def locked(self, resource: str) -> bool: ...
