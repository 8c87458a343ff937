"""Workers in threads, with one shutdown.

A thread cannot be interrupted. So each worker runs its functions in a second thread, which it can abandon.
"""

from __future__ import annotations

import math
import signal
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import contextmanager, suppress
from contextvars import copy_context
from queue import Empty, SimpleQueue
from typing import Any, NoReturn

from .._runtime.deadline import now
from .._tasks.max_hold import MaxHold
from .._tasks.signals import Stopped, raise_now
from .shutdown import Shutdown

# The calling thread waits in steps, because Python can miss a signal that arrives as a wait begins.
STEP = 0.2

# How long a failure waits for the signal handlers, in seconds. A program's own handler may be waiting for the worker.
HANDLER_TIMEOUT = 5.0


class Pool(Shutdown):
    """The calling thread only waits, and receives the signals."""

    def __init__(self, grace: float) -> None:
        super().__init__(grace)
        # The first ends the claiming of tasks, and the second abandons the running functions.
        self._stop: Future[None] = Future()
        self._interruption: Future[None] = Future()
        self._termination: BaseException | None = None
        self._errors: list[BaseException] = []
        self._ends: list[threading.Event] = []
        # Each entry wakes the calling thread, which completes it.
        self._wakeups: SimpleQueue[Future[None]] = SimpleQueue()
        # By the worker's thread.
        self._runners: dict[int, _Runner] = {}
        self._mutex = threading.Lock()

    def run(self, workers: Sequence[Callable[[], None]]) -> None:
        """Runs the workers to their end. The first error of one interrupts the others."""
        handling = self._signals.handling
        with handling(signal.SIGINT, raise_now), handling(signal.SIGTERM, self._terminate):
            try:
                for worker in workers:
                    self._start(worker)
                self._wait_for_workers(math.inf)
            except BaseException as error:
                self._set(self._stop)
                if error is self._termination:
                    self._wait_for_workers(self._grace)
                raise
            finally:
                self._interrupt()
                self._wait_for_workers(math.inf)
        if self._errors:
            raise self._errors[0]

    def call(self, function: Callable[[], Any], cleanup: Callable[[], None], hold: MaxHold) -> Any:
        """Runs a task's function, and then `cleanup`. If it is abandoned, `cleanup` runs again when it ends."""
        run: Future[Any] = Future()
        is_abandoned = False
        try:
            self.check()
            is_abandoned = not self._ends_in_time(function, run, hold)
            return self._give_up(hold) if is_abandoned else run.result()
        finally:
            cleanup()
            if is_abandoned:
                run.add_done_callback(lambda _: cleanup())

    def call_again(self, function: Callable[[], Any], hold: MaxHold) -> Any:
        """Runs further code of a task whose function has returned."""
        run: Future[Any] = Future()
        return run.result() if self._ends_in_time(function, run, hold) else self._give_up(hold)

    def watch(self) -> Callable[[], bool]:
        """Returns a function that tells whether the pool is ending."""
        return self._stop.done

    def await_handlers(self) -> None:
        """Waits for an answer of the calling thread, which runs its pending signal handlers before any other code."""
        answer: Future[None] = Future()
        self._wakeups.put(answer)
        wait([answer, self._stop], HANDLER_TIMEOUT, FIRST_COMPLETED)

    @contextmanager
    def interruptible(self) -> Iterator[None]:
        """No signal reaches a worker's thread, so it checks before each wait."""
        self.check()
        yield

    def check(self) -> None:
        """Ends the worker if the pool is ending."""
        if self._stop.done():
            raise Stopped

    def _ends_in_time(self, function: Callable[[], Any], run: Future[Any], hold: MaxHold) -> bool:
        """Otherwise its thread is abandoned."""
        worker = threading.get_ident()
        if worker not in self._runners:
            self._runners[worker] = _Runner()
        self._runners[worker].submit(function, run)
        wait([run, self._interruption], min(hold.seconds, threading.TIMEOUT_MAX), FIRST_COMPLETED)
        if run.done():
            return True
        self._runners.pop(worker).close()
        return False

    def _give_up(self, hold: MaxHold) -> NoReturn:
        if self._interruption.done():
            raise Stopped
        hold.expire()

    def _terminate(self, error: BaseException) -> None:
        self._termination = error
        raise error

    def _start(self, worker: Callable[[], None]) -> None:
        end = threading.Event()

        def run() -> None:
            try:
                with suppress(Stopped):
                    worker()
            except BaseException as error:
                if not self._stop.done():
                    self._errors.append(error)
                    self._interrupt()
            finally:
                if (runner := self._runners.pop(threading.get_ident(), None)) is not None:
                    runner.close()
                end.set()
                self._wakeups.put(Future())

        threading.Thread(target=copy_context().run, args=[run], name="redfence worker", daemon=True).start()
        self._ends.append(end)

    def _wait_for_workers(self, timeout: float) -> None:
        until = now() + timeout
        for end in self._ends:
            while not end.is_set() and now() < until:
                with suppress(Empty):
                    self._wakeups.get(timeout=max(0.0, min(STEP, until - now()))).set_result(None)

    def _interrupt(self) -> None:
        self._set(self._stop)
        self._set(self._interruption)

    def _set(self, event: Future[None]) -> None:
        with self._mutex:
            if not event.done():
                event.set_result(None)


class _Runner:
    """A thread that runs one function after another. Unlike an executor's, it does not delay the program's exit."""

    def __init__(self) -> None:
        self._calls: SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = SimpleQueue()
        threading.Thread(target=copy_context().run, args=[self._run], name="redfence task", daemon=True).start()

    def submit(self, function: Callable[[], Any], future: Future[Any]) -> None:
        self._calls.put((function, future))

    def close(self) -> None:
        """Ends the thread after its current function."""
        self._calls.put(None)

    def _run(self) -> None:
        for function, future in iter(self._calls.get, None):
            try:
                future.set_result(function())
            except BaseException as error:
                future.set_exception(error)
