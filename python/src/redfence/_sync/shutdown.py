"""How a worker in the calling thread is interrupted, and waits for its cleanup."""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from queue import Empty, SimpleQueue
from typing import Any

from .._http.endpoint import Endpoint
from .._tasks.cleanup import running as running_cleanups
from .._tasks.max_hold import MaxHold
from .._tasks.signals import Signals


def finish_cleanup(endpoint: Endpoint) -> None:
    """Waits until the interrupted calls of a client are cleaned up."""
    for thread in running_cleanups(endpoint):
        thread.join()


class Shutdown:
    """Postpones the exception of a first signal until the worker waits, or runs its function."""

    def __init__(self, grace: float) -> None:
        self._grace = grace
        self._signals = Signals()
        self._received: BaseException | None = None
        self._is_interruptible = False
        self._is_in_function = False
        self._timer = _GraceTimer(grace)

    def run(self, workers: Sequence[Callable[[], None]]) -> None:
        """Runs the workers to their end."""
        [worker] = workers
        handling = self._signals.handling
        with handling(signal.SIGINT, self._receive), handling(signal.SIGTERM, self._receive), self._timer.ready():
            worker()
        self.check()

    def call(self, function: Callable[[], Any], cleanup: Callable[[], None], hold: MaxHold) -> Any:
        """Runs a task's function, and then `cleanup`. Only a signal can interrupt it."""
        self._is_in_function = True
        try:
            with self.interruptible():
                return function()
        finally:
            self._is_in_function = False
            cleanup()

    def call_again(self, function: Callable[[], Any], hold: MaxHold) -> Any:
        """Runs further code of a task whose function has returned."""
        return function()

    def repeat_interruption(self) -> None:
        """The worker's next `check` raises an exception that its function has swallowed."""

    def watch(self) -> Callable[[], bool]:
        """Returns a function that tells whether a signal has begun a shutdown since this call."""
        return self._signals.watch()

    def await_handlers(self) -> None:
        """The worker's thread runs its signal handlers before any other code."""

    def holding_claim(self) -> AbstractContextManager[None]:
        """Surrounds the work on one task."""
        return nullcontext()

    @contextmanager
    def interruptible(self) -> Iterator[None]:
        """Lets a signal raise its exception at once."""
        self._is_interruptible = True
        try:
            self.check()
            yield
        finally:
            self._is_interruptible = False

    def check(self) -> None:
        """Raises the exception of a signal that was postponed, or that the function has swallowed."""
        if self._received is not None:
            raise self._received

    def is_interruption(self, error: BaseException | None) -> bool:
        """Whether this exception ends the worker without using an attempt."""
        return self._signals.is_shutdown(error)

    def _receive(self, error: BaseException) -> None:
        is_first = self._received is None
        is_repeated = not is_first and not self._timer.take_expiry()
        self._received = error
        if is_first and isinstance(error, SystemExit) and self._grace and self._is_in_function:
            self._timer.start()
        elif self._is_interruptible or is_repeated:
            raise error


class _GraceTimer:
    """Repeats SIGTERM at the end of the grace period. Its thread starts early, which a signal handler cannot do."""

    def __init__(self, seconds: float) -> None:
        self._seconds = min(seconds, threading.TIMEOUT_MAX)
        self._commands: SimpleQueue[str] = SimpleQueue()
        self._has_expired = False

    @contextmanager
    def ready(self) -> Iterator[None]:
        if not self._seconds:
            yield
            return
        thread = threading.Thread(target=self._run, name="redfence grace", daemon=True)
        thread.start()
        try:
            yield
        finally:
            self._commands.put("stop")
            thread.join()

    def start(self) -> None:
        self._commands.put("start")

    def take_expiry(self) -> bool:
        """Whether the signal that is being handled is this timer's."""
        has_expired = self._has_expired
        self._has_expired = False
        return has_expired

    def _run(self) -> None:
        if self._commands.get() == "stop":
            return
        with suppress(Empty):
            self._commands.get(timeout=self._seconds)
            return
        self._has_expired = True
        main = threading.main_thread().ident
        # A blocking call returns early only if its own thread gets the signal.
        if hasattr(signal, "pthread_kill") and main is not None:
            signal.pthread_kill(main, signal.SIGTERM)
        else:
            signal.raise_signal(signal.SIGTERM)
