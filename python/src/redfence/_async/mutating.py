"""Requests that change a budget or a queue."""

from __future__ import annotations

from typing import Any

from .._http import outcomes
from .._http.exchange import Response
from .transport import AsyncTransport


async def mutate(transport: AsyncTransport, target: str, body: Any, key: str | None, method: str = "POST") -> Response:
    """Sends a change under an idempotency key, so that a repeated request has no second effect."""
    return await transport.call_again(method, target, json=body, mutation=outcomes.recipe(key))
