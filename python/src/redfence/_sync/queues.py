"""Blocking calls are admitted at once, because the number of threads already bounds the connections."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext


def slot(endpoint: object, lane: str | None) -> AbstractContextManager[None]:
    return nullcontext()


def acquire_slot(endpoint: object, resource: str) -> tuple[AbstractContextManager[None], bool]:
    return nullcontext(), True


def turn(endpoint: object, resource: str, timeout: float | None) -> AbstractContextManager[None]:
    return nullcontext()
