"""Pairs each exit from a `with` block with its entry, for context managers that callers share."""

from __future__ import annotations

import asyncio
import threading
from types import FrameType
from typing import Any, Generic, TypeVar

from .frames import block_frame, is_in_generator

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
        caller = _Caller(block_frame())
        self._open[caller] = value
        return is_in_generator(caller.frame)

    def exit(self) -> T:
        """Closes the caller's block and returns its value."""
        blocks = list(self._open)
        if len(blocks) > 1:
            blocks = _Caller(block_frame()).own_first(blocks)
        for block in blocks:
            # Unlike a call of pop, these statements let no signal handler run before the return.
            try:
                value = self._open[block]
                del self._open[block]
            except KeyError:
                continue
            return value
        raise RuntimeError("the lock was exited without having been entered")

    def own(self) -> list[T]:
        """The values of the blocks that the calling thread or task has entered, oldest first."""
        worker = current_worker()
        return [value for caller, value in self._open.copy().items() if caller.worker is worker]

    def abort(self) -> T | None:
        """Closes the block of the calling frame, if an interrupted `enter` or `exit` has left one."""
        frame = block_frame()
        return next((self._open.pop(block, None) for block in list(self._open) if block.frame is frame), None)


class _Caller:
    """The code that called `__enter__` or `__exit__`."""

    def __init__(self, frame: FrameType | None) -> None:
        self.frame = frame
        self.worker = current_worker()

    def own_first(self, blocks: list[_Caller]) -> list[_Caller]:
        """The open blocks, in the order in which an exit by this caller tries them."""
        same_frame = [block for block in reversed(blocks) if block.frame is self.frame]
        same_worker = [block for block in reversed(blocks) if block.worker is self.worker]
        return same_frame + same_worker + blocks


def entered_in_generator() -> bool:
    """The result of `OpenBlocks.enter`, for a context manager with one block. Call it directly from `__enter__`."""
    return is_in_generator(block_frame())


def current_worker() -> asyncio.Task[Any] | threading.Thread:
    """The running task, or else the running thread."""
    loop = asyncio._get_running_loop()
    return (asyncio.current_task(loop) if loop else None) or threading.current_thread()


def is_other_task_of(loop: asyncio.AbstractEventLoop, worker: object) -> bool:
    """Whether this is a task of the running loop, but not the caller."""
    return isinstance(worker, asyncio.Future) and worker.get_loop() is loop and worker is not current_worker()
