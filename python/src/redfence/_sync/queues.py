"""Blocking calls are admitted at once, because the number of threads already bounds the connections."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext

_AT_ONCE = nullcontext()


def lane_of(method: str, path: str, headers: Mapping[str, str] | None) -> str | None:
    return None


def slot(endpoint: object, lane: str) -> AbstractContextManager[None]:
    return _AT_ONCE


def acquire_slot(endpoint: object, resource: str) -> tuple[AbstractContextManager[None], bool]:
    return _AT_ONCE, True


def turn(endpoint: object, resource: str, timeout: float | None) -> AbstractContextManager[None]:
    return _AT_ONCE
