"""How a thread waits for a response, and for the end of a lease."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Sequence
from time import sleep
from typing import TypeVar

from .._http.exchange import Exchange
from .._http.polling import ready
from .._http.wait_checks import slices
from .._leases.grant import Grant

__all__ = ["Block", "Waitable", "complete", "run_blocking", "sleep", "stopped_loop", "together"]

T = TypeVar("T")

# Returns the event loop that cannot run while the caller waits.
stopped_loop: Callable[[], asyncio.AbstractEventLoop | None] = asyncio._get_running_loop


def run_blocking(work: Callable[[], T]) -> T:
    """Runs work for which a task would need another thread."""
    return work()


def complete(exchange: Exchange) -> None:
    """Runs an exchange to its end."""
    exchange.advance()
    while exchange.need is not None:
        if exchange.need == "lookup":
            exchange.look_up()
            exchange.advance()
        else:
            exchange.advance(not _becomes_ready(exchange))


def _becomes_ready(exchange: Exchange) -> bool:
    wanted = {exchange.fileno(): exchange.need == "write"}
    for part in slices(exchange.timeout):
        if ready(wanted, part):
            return True
    return False


class Waitable(Grant):
    """A lease whose end a thread can wait for."""

    def lost(self, timeout: float | None = None) -> str | None:
        """Waits until the lock is lost or released, and returns the reason; `None` after `timeout` seconds."""
        if self.held:
            ended = threading.Event()
            with self._listening(ended.set):
                ended.wait(timeout)
        return self.lost_reason


class Block:
    """An open `with` block. A thread cannot be interrupted, so it learns of a loss from `check`."""

    _cancelled = False

    def __init__(self, lease: Grant) -> None:
        pass

    def leave(self, kind: type[BaseException] | None) -> bool:
        """Ends the block. Returns whether the work raised an exception of its own."""
        return kind is not None


def together(calls: Sequence[Callable[[], None]]) -> None:
    """Runs the calls at once, and raises the first error after all have ended. Ctrl-C does not wait for them."""
    errors: list[Exception] = []

    def run(call: Callable[[], None]) -> None:
        try:
            call()
        except Exception as error:
            errors.append(error)

    threads = [threading.Thread(target=run, args=[call], name="redfence wait", daemon=True) for call in calls]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if errors:
        raise errors[0]
