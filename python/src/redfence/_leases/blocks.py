"""Pairs each exit from a `with` block with its entry, for context managers that callers share."""

from __future__ import annotations

import asyncio
import contextlib
import dis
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


class Site:
    """The statement that entered a block. It does not keep its frame alive. Create it directly in `__enter__`."""

    def __init__(self) -> None:
        # A variable for the current frame would form a cycle, which would keep the lease alive.
        frame = _owner(getattr(inspect.currentframe(), "f_back", None))
        self._frame = id(frame), frame and frame.f_code
        self._line, self._instruction = (frame.f_lineno, frame.f_lasti) if frame else (0, 0)

    def encloses(self, frame: FrameType | None) -> bool:
        """Whether `frame` runs inside the block."""
        frame = self._find(frame)
        if frame is None:
            return False
        # A pool's loop can call `__enter__` for one job, and then start an unrelated job from the same line.
        names = (dis.opname[code] for code in frame.f_code.co_code[self._instruction :: -2])
        instructions = (name for name in names if name != "CACHE")
        # From Python 3.14, a `with` statement is a call too.
        was_call = next(instructions, "").startswith(("CALL", "PRECALL")) and next(instructions, "") != "LOAD_SPECIAL"
        return frame.f_lineno != self._line or not was_call

    def _find(self, frame: FrameType | None) -> FrameType | None:
        while frame is not None and (id(frame), frame.f_code) != self._frame:
            frame = frame.f_back
        return frame


def _owner(frame: FrameType | None) -> FrameType | None:
    """The nearest frame that does not implement a context manager."""
    while frame is not None and (_is_plumbing(frame) or _is_contextlib(frame.f_back)):
        frame = frame.f_back
    return frame


def _in_generator(frame: FrameType | None) -> bool:
    frame = _owner(frame)
    return frame is not None and bool(frame.f_code.co_flags & (inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR))


def current_worker() -> asyncio.Task[Any] | threading.Thread:
    """The running task, or else the running thread."""
    loop = asyncio._get_running_loop()
    return (asyncio.current_task(loop) if loop else None) or threading.current_thread()


def _is_contextlib(frame: FrameType | None) -> bool:
    return frame is not None and frame.f_globals is vars(contextlib)


def _is_plumbing(frame: FrameType) -> bool:
    return _is_contextlib(frame) or frame.f_code.co_name in ("__enter__", "__aenter__")
