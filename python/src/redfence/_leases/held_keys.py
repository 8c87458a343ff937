"""The turns, priorities or reservations of one update, which it shares with the heartbeat thread.

The rule is that of `memory::priority` in the protocol crate.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable

from .._http.endpoint import Endpoint
from .._runtime.deadline import now

# The server holds a key for at most this many seconds without a renewal.
PERIOD = 10.0

# The seconds between two renewals. Two in a row may fail.
RENEWAL_INTERVAL = 3.0


class HeldKeys:
    """The keys stay here until the server is known to have freed them."""

    def __init__(self, headers: dict[str, str], is_overdue: Callable[[], bool]) -> None:
        self.headers = headers
        """They name the update and, for reservations, its lease."""
        self.paths: dict[str, str] = {}
        """For each key, the path that gives it up."""
        self.until = -math.inf
        """The limit of the renewal. Reservations have none of their own."""
        # Whether the update is in a worker's function that has exceeded its maximum hold.
        self._is_overdue = is_overdue
        self.due = math.inf
        self.answered_at = -math.inf
        """When the latest renewal ended."""
        self.has_ended = False

    def is_renewed(self) -> bool:
        """Whether renewals are to be sent."""
        return now() < self.until and not self._is_overdue()

    def schedule(self) -> None:
        """Makes a renewal due within one interval."""
        self.due = min(self.due, now() + RENEWAL_INTERVAL)

    def renewal(self, endpoint: Endpoint) -> bytes:
        """The request that renews all keys."""
        headers = {"content-type": "application/json", **self.headers}
        if math.isfinite(self.until):
            headers["redfence-priority-ms"] = str(max(1, math.ceil((self.until - now()) * 1000)))
        return endpoint.encode("PUT", "/v1/turns", headers, json.dumps({"keys": list(self.paths)}).encode())
