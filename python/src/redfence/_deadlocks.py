"""Keeps a lock that an update took by itself from causing a deadlock.

The caller does not know of that lock, and so cannot take its locks in a fixed order. An update therefore releases
it when its function waits for another lock or reservation, whose holder may be waiting for this one.
"""

from __future__ import annotations

import math
import random
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from ._turns import end_turns_before, leases_held_up
from .errors import Busy

# The longest wait before the release, in seconds. It is random, so that one update of a cycle keeps its lock.
DEADLOCK_TIMEOUT = 0.5


@contextmanager
def releasing_if_blocked(wait: float | None, blocking: bool) -> Iterator[None]:
    """Surrounds a request that waits for at most `wait` seconds."""
    if wait:
        end_turns_before(wait)
    if not (leases := leases_held_up(blocking)):
        yield
        return

    def release() -> None:
        for lease in leases:
            lease._abandon()

    limit = min(DEADLOCK_TIMEOUT, math.inf if wait is None else wait / 2)
    timer = threading.Timer(random.SystemRandom().uniform(limit / 2, limit), release)
    if wait != 0:
        timer.start()
    try:
        yield
    except Busy:
        # The function may be polling.
        release()
        raise
    finally:
        timer.cancel()
