"""Finds out whether any process has a file open for writing, as Rust's `files/read_lease.rs` does."""

from __future__ import annotations

import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress


class OpenForWriting(Exception):
    """A process has the file open for writing, so its content may be incomplete."""


@contextmanager
def read_lease(descriptor: int) -> Iterator[None]:
    """Lets no process open the file for writing. Only its owner can do so, and only on Linux."""
    if sys.platform != "linux":
        yield
        return
    import fcntl

    try:
        # An attempt to open the file signals the holder. The default, SIGIO, would kill this process.
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_RDLCK)
    except BlockingIOError:
        raise OpenForWriting from None
    except OSError:
        pass
    try:
        yield
    finally:
        # Closing the file would not end the lease if a child has inherited the descriptor.
        with suppress(OSError):
            fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)
