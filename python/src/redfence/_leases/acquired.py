"""The leases that one lock object has granted without a block."""

from __future__ import annotations

from typing import Any

from .blocks import current_worker
from .grant import Grant
from .tenure import Tenure, has_ended


class Acquired:
    """Threads and tasks share lock objects, and each must release only its own lease."""

    def __init__(self) -> None:
        # Oldest first. Unlike a list, a dict can be changed by several threads without a mutex.
        self._tenures: dict[Tenure, None] = {}

    def add(self, lease: Grant) -> None:
        for tenure in self._tenures.copy():
            # A caller that acquires again has given up a lease that it has lost.
            is_replaced = tenure.ended() and tenure.caller() is current_worker()
            if tenure.pinned is None or is_replaced or has_ended(tenure.caller()):
                self._tenures.pop(tenure, None)
                tenure.pinned = None
        lease._tenure.pinned = lease
        self._tenures[lease._tenure] = None

    def newest(self, caller: object) -> Any:
        """The latest lease of this thread or task that it has not released, or `None`."""
        for tenure in reversed(self._tenures.copy()):
            if tenure.caller() is caller and tenure.pinned is not None:
                return tenure.pinned
        return None
