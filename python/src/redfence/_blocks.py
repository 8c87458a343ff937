"""Pairs each exit from a `with` block with its entry, for context managers that callers share."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import threading
from types import FrameType
from typing import Any, Generic, TypeVar

T = TypeVar("T")


class OpenBlocks(Generic[T]):
    """One value for each open block. Call the methods directly from `__enter__` and `__exit__`.

    Two blocks of one lock overlap when the older has lost its lease. The frame of the `with` statement
    identifies a block, even in a generator that moves between threads. Where entry and exit have
    different frames, as with `ExitStack`, the task or thread does. Failing both, the oldest block ends,
    so that the lease that may still be valid is released last.
    """

    def __init__(self) -> None:
        self._open: dict[_Caller, T] = {}

    def enter(self, value: T) -> bool:
        """Opens a block. Returns whether it is in a generator, other than one that implements a context manager."""
        caller = _Caller(inspect.currentframe())
        self._open[caller] = value
        return _in_generator(caller.frame)

    def exit(self) -> T:
        """Closes the caller's block and returns its value."""
        caller = _Caller(inspect.currentframe())
        blocks = list(self._open)
        same_frame = [block for block in reversed(blocks) if block.frame is caller.frame]
        same_worker = [block for block in reversed(blocks) if block.worker is caller.worker]
        for block in same_frame + same_worker + blocks:
            # Unlike a call of pop, these statements let no signal handler run before the return.
            try:
                value = self._open[block]
                del self._open[block]
            except KeyError:
                continue
            return value
        raise RuntimeError("the lock was exited without having been entered")

    def abort(self) -> T | None:
        """Closes the block of the calling frame, if an interrupted `enter` or `exit` has left one."""
        frame = _Caller(inspect.currentframe()).frame
        return next((self._open.pop(block, None) for block in list(self._open) if block.frame is frame), None)


class _Caller:
    """The code that called `__enter__` or `__exit__`, which is two frames above `frame`."""

    def __init__(self, frame: FrameType | None) -> None:
        self.frame = frame and frame.f_back and frame.f_back.f_back
        self.worker = current_worker()


def entered_in_generator() -> bool:
    """The result of `OpenBlocks.enter`, for a context manager with one block. Call it directly from `__enter__`."""
    return _in_generator(_Caller(inspect.currentframe()).frame)


def _in_generator(frame: FrameType | None) -> bool:
    while frame is not None and (_is_plumbing(frame) or _is_contextlib(frame.f_back)):
        frame = frame.f_back
    return frame is not None and bool(frame.f_code.co_flags & (inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR))


def current_worker() -> asyncio.Task[Any] | threading.Thread:
    """The running task, or else the running thread."""
    loop = asyncio._get_running_loop()
    return (asyncio.current_task(loop) if loop else None) or threading.current_thread()


def _is_contextlib(frame: FrameType | None) -> bool:
    return frame is not None and frame.f_globals is vars(contextlib)


def _is_plumbing(frame: FrameType) -> bool:
    return _is_contextlib(frame) or frame.f_code.co_name in ("__enter__", "__aenter__")
