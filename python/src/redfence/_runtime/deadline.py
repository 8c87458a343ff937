"""Until when a client may rely on its lock."""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

# By how much this clock may be slower than those of the server and the lock nodes.
DRIFT_ALLOWANCE = 0.16


def _system_clock() -> Callable[[], float]:
    if sys.platform == "win32":
        # This counts sleep too. Before Python 3.13, time.monotonic() can lag by 16 ms.
        return time.perf_counter
    # On macOS, time.monotonic() stops while the machine sleeps, and CLOCK_MONOTONIC does not.
    clock = getattr(time, "CLOCK_MONOTONIC" if sys.platform == "darwin" else "CLOCK_BOOTTIME", None)
    return time.monotonic if clock is None else partial(time.clock_gettime, clock)


now = _system_clock()
"""Seconds on a clock that never runs backwards and, where there is one, counts suspended time."""


class Deadline:
    """The end of a lock's validity, by this machine's clock.

    It is counted from the time **before** the request was sent: nobody knows how long the answer was on its
    way. The server has already taken the drift allowance off the validity, but not off the time that it has spent.
    """

    def __init__(self, sent: float, answer: Mapping[str, Any]) -> None:
        self.until = 0.0
        self.horizon = math.inf
        """Heartbeats are timed as if at most this many seconds were left."""
        self.is_max_hold = False
        """Whether the lease cannot be extended any further."""
        self.extend(sent, answer)

    def extend(self, sent: float, answer: Mapping[str, Any]) -> None:
        """Counts the answer to a request that was sent at this time. It never shortens."""
        span = (answer["elapsed_ms"] * (1 - DRIFT_ALLOWANCE) + answer["validity_ms"]) / 1000
        self.until = max(self.until, sent + span)
        self.is_max_hold = self.is_max_hold or answer.get("ends_at_max_hold", False)

    def remaining(self) -> float:
        """Seconds left; 0 at the end."""
        return max(0.0, self.until - now())

    def pause(self, failed: bool) -> float:
        """Seconds until the next heartbeat is due."""
        left = min(self.remaining(), self.horizon)
        return max(0.01, min(left / 12, 1.0) if failed else left / 3)
