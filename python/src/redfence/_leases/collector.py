"""Finds abandoned generators that hold a lock.

Web frameworks drop the generator of a streaming response without closing it. If a reference cycle
holds it, its `with` block ends only at a full garbage collection, which an idle process never runs.
"""

from __future__ import annotations

import gc
import math
import threading
import time

from .._runtime.deadline import now
from .._runtime.fork import PerProcess

# The largest share of a process's time to spend on these collections.
DUTY_CYCLE = 0.01


class Collector:
    """Runs rate-limited garbage collections."""

    def __init__(self) -> None:
        self._earliest = 0.0

    def request(self) -> None:
        """Collects in a new thread, since finalizers can block. Respects `gc.disable`."""
        if gc.isenabled() and now() >= self._earliest:
            self._earliest = math.inf
            try:
                threading.Thread(target=self._collect, name="redfence collector", daemon=True).start()
            except RuntimeError:
                self._earliest = 0.0

    def _collect(self) -> None:
        started = time.thread_time()
        gc.collect()
        self._earliest = now() + (time.thread_time() - started) / DUTY_CYCLE


collector = PerProcess(Collector)
