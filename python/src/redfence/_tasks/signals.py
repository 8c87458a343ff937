"""Watches for Ctrl-C and SIGTERM while workers run, and tells a shutdown from a failure."""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

from .handlers import installed

_DEFAULTS: dict[signal.Signals, Any] = {signal.SIGINT: signal.default_int_handler, signal.SIGTERM: signal.SIG_DFL}

# Success, and the codes with which programs end after Ctrl-C and SIGTERM.
_SHUTDOWN_CODES = (None, 0, 130, 143)


class Stopped(BaseException):
    """Ends a worker because its call of `work` is ending. It never leaves that call."""


def is_shutdown(error: BaseException | None) -> bool:
    """Whether this exception, by itself, means that the program is ending and not that its task has failed."""
    if isinstance(error, SystemExit):
        return error.code in _SHUTDOWN_CODES
    return isinstance(error, (KeyboardInterrupt, Stopped))


class Signals:
    """The signals that arrive while workers run. Only the main thread can see them."""

    def __init__(self) -> None:
        self.was_received = False
        # Only the signals that the program does not handle itself.
        self._shutdowns = 0

    def watch(self) -> Callable[[], bool]:
        """Returns a function that tells whether a signal has begun a shutdown since this call."""
        before = self._shutdowns
        return lambda: self._shutdowns > before

    def is_shutdown(self, error: BaseException | None) -> bool:
        """Like the function of this name, and true of every exit after a signal."""
        return is_shutdown(error) or (self.was_received and isinstance(error, SystemExit))

    @contextmanager
    def handling(self, number: signal.Signals, handle: Callable[[BaseException], object]) -> Iterator[None]:
        """Passes the signal's usual exception to `handle`. If the program has its own handler, calls that instead."""
        previous = signal.getsignal(number)
        is_default = previous == _DEFAULTS[number]
        if threading.current_thread() is not threading.main_thread() or not (is_default or callable(previous)):
            yield
            return

        def handler(_: int, frame: FrameType | None) -> None:
            self.was_received = True
            if is_default or _is_of_asyncio_run(previous):
                self._shutdowns += 1
            if is_default:
                handle(KeyboardInterrupt() if number == signal.SIGINT else SystemExit(128 + number))
            elif callable(previous):
                previous(number, frame)

        with installed(number, handler):
            yield


def _is_of_asyncio_run(handler: object) -> bool:
    """From Python 3.11, `asyncio.run` replaces the default handler of Ctrl-C with one that cancels its main task."""
    method = getattr(handler, "func", None)
    return isinstance(getattr(method, "__self__", None), getattr(asyncio, "Runner", ()))


def raise_now(error: BaseException) -> None:
    """A `handle` that postpones nothing."""
    raise error
