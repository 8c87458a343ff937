"""Decides what a refusal proves after an earlier send of the same request went unanswered."""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass

from ..errors import Conflict, RedfenceError, Rejected, Unknown

# How long the server keeps the results of budget and task calls, with a margin for clock error.
RECIPE_RECEIPT_SECONDS = 540.0

# How many writes of a key a store without receipts remembers.
WRITE_WINDOW = 1024

# How long it remembers them, with a margin for clock error.
WRITE_WINDOW_SECONDS = 1800.0


@dataclass
class Mutation:
    """A request that changes something, and is resent under one idempotency key."""

    key: str
    is_final: Callable[[RedfenceError, float], bool]
    """Whether a refusal, this many seconds after the first send, holds for all sends."""

    def unknown(self, doubt: Unknown, last: RedfenceError) -> Unknown:
        """The error for a request whose outcome stayed in doubt."""
        later = "" if last is doubt else f"; then: {last}"
        detail = f"the request may have been applied ({doubt}{later})"
        return Unknown(detail, {**doubt.problem, "idempotency_key": self.key})


def write(key: str | None, expected: int | None) -> Mutation:
    """A write or removal of a value."""

    def is_final(error: RedfenceError, age: float) -> bool:
        if error._receipt_seconds is not None:
            return error.problem.get("code") in ("conflict", "fenced", "lost") and age < 0.9 * error._receipt_seconds
        if age >= WRITE_WINDOW_SECONDS:
            return False
        return isinstance(error, Conflict) and expected is not None and 0 < error.version - expected <= WRITE_WINDOW

    return Mutation(checked(key), is_final)


def recipe(key: str | None) -> Mutation:
    """A call that changes a budget or a task queue."""

    def is_final(error: RedfenceError, age: float) -> bool:
        # Only a server that makes every refusal of results final states how long it keeps its receipts.
        if error._receipt_seconds is not None:
            return error.problem.get("code") in ("conflict", "fenced", "lost") and age < 0.9 * error._receipt_seconds
        recorded = ("exceeded", "settled", "above_reservation", "not_open", "stale")
        # A version that has passed does not return.
        if isinstance(error, Conflict) and "version" in error.problem:
            return True
        return error.problem.get("code") in recorded and age < RECIPE_RECEIPT_SECONDS

    return Mutation(checked(key), is_final)


def is_reuse(error: RedfenceError) -> bool:
    """Whether a different request was applied under the same idempotency key."""
    return error.problem.get("code") == "idempotency_key_reused"


def checked(key: str | None) -> str:
    """The caller's idempotency key, or a random one."""
    if key is None:
        return os.urandom(16).hex()
    if not hasattr(key, "strip"):
        raise TypeError(f"idempotency_key must be a string, not {type(key).__name__}")
    # HTTP drops surrounding spaces, which would merge different keys.
    if not 1 <= len(key) <= 255 or key != key.strip():
        raise Rejected("idempotency_key must have 1 to 255 characters, and no surrounding spaces")
    return key
