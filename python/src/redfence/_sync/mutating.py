"""Requests that change a budget or a queue."""

# Written by make_sync.py from _async: change that.

from __future__ import annotations

from typing import Any

from .._http import outcomes
from .._http.exchange import Response
from .transport import Transport


def mutate(transport: Transport, target: str, body: Any, key: str | None, method: str = "POST") -> Response:
    """Sends a change under an idempotency key, so that a repeated request has no second effect."""
    return transport.call_again(method, target, json=body, mutation=outcomes.recipe(key))
