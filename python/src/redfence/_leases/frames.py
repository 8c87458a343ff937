"""What the call stack shows about the program. No other module looks at stack frames.

A thread that a pool or a server reuses is the same thread for every job, and nothing announces the end of a job. But
such a loop starts all its jobs from one place, whereas a function that reads and then writes has moved on in between.
So a call belongs to the same job as an earlier one if a function that was running then now stands elsewhere.

This can err in one direction. A frame is known only by its address, which a later call of the same function can
reuse. If that call takes another branch, two jobs count as one.
"""

from __future__ import annotations

import contextlib
import inspect
import os
import sys
from array import array
from types import FrameType

_PACKAGE = os.path.dirname(os.path.dirname(__file__)) + os.sep

_CONTEXTLIB = vars(contextlib)


class Site:
    """Where some running functions stand. It keeps no frame alive, since that would keep its leases alive."""

    def __init__(self, innermost: FrameType | None, depth: int) -> None:
        # A thread can keep thousands of sites, so these are compact.
        self._frames = array("q")
        self._positions = array("i")
        frame = innermost
        while frame is not None and len(self._frames) < depth:
            self._frames.append(_identity(frame))
            self._positions.append(frame.f_lasti)
            frame = frame.f_back

    @classmethod
    def of_block(cls) -> Site:
        """The statement that enters a block. Call it directly from `__enter__`."""
        return cls(_owner(sys._getframe(1).f_back), depth=1)

    @classmethod
    def of_job(cls) -> Site:
        """All functions that have led to the current call of this package."""
        frame: FrameType | None = sys._getframe(1)
        while frame is not None and frame.f_code.co_filename.startswith(_PACKAGE):
            frame = frame.f_back
        return cls(frame, depth=sys.maxsize)

    def encloses_caller(self) -> bool:
        """Whether one of the functions has gone on from there to the current call."""
        positions = dict(zip(self._frames, self._positions, strict=True))
        frame: FrameType | None = sys._getframe(1)
        while frame is not None:
            if positions.get(_identity(frame), frame.f_lasti) != frame.f_lasti:
                return True
            frame = frame.f_back
        return False


def block_frame() -> FrameType | None:
    """The frame that has called `__enter__` or `__exit__`. Call it from a function that these call directly."""
    return sys._getframe(2).f_back


def is_in_generator(frame: FrameType | None) -> bool:
    """Whether the block of this frame is in a generator, other than one that implements a context manager."""
    owner = _owner(frame)
    return owner is not None and bool(owner.f_code.co_flags & (inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR))


def _identity(frame: FrameType) -> int:
    return hash((id(frame), id(frame.f_code)))


def _owner(frame: FrameType | None) -> FrameType | None:
    """The nearest frame that does not implement a context manager."""
    while frame is not None and _implements_context_manager(frame):
        frame = frame.f_back
    return frame


def _implements_context_manager(frame: FrameType) -> bool:
    if frame.f_globals is _CONTEXTLIB or frame.f_code.co_name in ("__enter__", "__aenter__"):
        return True
    caller = frame.f_back
    return caller is not None and caller.f_globals is _CONTEXTLIB
