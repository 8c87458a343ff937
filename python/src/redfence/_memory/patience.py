"""How long an update may wait for other writers."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager

from .._runtime.deadline import now


class DefaultWait(int):
    """The value of `wait` when the caller gives none. It limits only the wait for a required lock."""


class Patience:
    """The remainder of an explicit `wait`. Time in the caller's function does not count."""

    def __init__(self, wait: float | None) -> None:
        self.left = math.inf if wait is None or isinstance(wait, DefaultWait) else wait

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Deducts the duration of the block."""
        begun = now()
        try:
            yield
        finally:
            self.left = max(0.0, self.left - (now() - begun))
