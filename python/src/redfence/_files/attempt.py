"""The steps of one attempt that use the file system, in the order of `redfence_proto::file`. They block the thread."""

from __future__ import annotations

import errno
import os
import re
import secrets
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from .._runtime.fork import in_forked_child, mutex_against_forks
from ..errors import Unknown
from . import snapshot
from .snapshot import Snapshot

# Rust's `files/temporary.rs` uses the same names.
INFIX = ".redfence-"
TEMPORARY_NAME = re.compile(rf"{re.escape(INFIX)}([0-9a-f]{{32}})\Z")

# A forked child that kept one of these descriptors would block every later update of the file.
_open_for_writing: set[int] = set()

# Held while a descriptor is open, but not listed.
_listing = mutex_against_forks()


def _close_inherited() -> None:
    while _open_for_writing:
        os.close(_open_for_writing.pop())


in_forked_child(_close_inherited)


class FileAttempt:
    """Call `read`, `prepare` and `commit`, and in any case `discard`. Reads can raise `OpenForWriting`."""

    def __init__(self, path: str) -> None:
        """`path` is resolved."""
        self.path = path
        self._directory, self._name = os.path.split(path)
        self._id = secrets.token_hex(16)
        self._descriptor: int | None = None
        self._old: Snapshot | None = None
        self._is_kept = False
        # A cancelled task discards the attempt while another thread may be in a step.
        self._busy = threading.Lock()
        self.is_discarded = False

    def read(self) -> bytes | None:
        """Returns the file's content."""
        with self._step("read"):
            self._old = snapshot.read(self.path)
        return self._old.content if self._old else None

    def prepare(self, new: bytes) -> bool:
        """Fences out the other writers, and writes the temporary file. Returns false if that is gone or replaced."""
        self._is_kept = self._old is not None and self._old.content == new
        with self._step("create a temporary file beside"):
            self._create()
        with self._step("delete the other temporary files of"):
            self._delete_others()
        if self._is_kept:
            return True
        with self._step("write"):
            self._write(new)
            return self._reopen()

    def commit(self, is_held: Callable[[], bool]) -> bool:
        """Returns false if another writer came first, or a lease has ended."""
        with self._step("read"):
            if snapshot.read(self.path) != self._old or not is_held():
                return False
        if self._is_kept:
            # The content may be that of a writer that has not yet synced its rename.
            with self._step("sync the directory of"):
                self._sync_directory()
            return True
        with self._step("replace"):
            if not self._rename():
                return False
        try:
            self._sync_directory()
        except OSError as error:
            raise Unknown(f"{self.path} was updated, but its directory cannot be synced: {error}") from error
        return True

    def discard(self) -> None:
        """Deletes the temporary file, unless it was renamed. No rename follows."""
        with self._busy:
            self.is_discarded = True
            # After a failure, the next update deletes it.
            with suppress(OSError):
                os.unlink(self._temporary(self._id))
            with suppress(OSError):
                self._close()

    def _close(self) -> None:
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            with _listing:
                _open_for_writing.discard(descriptor)
                os.close(descriptor)

    @contextmanager
    def _step(self, action: str) -> Iterator[None]:
        with self._busy:
            if self.is_discarded:
                raise OSError(errno.ECANCELED, "the update was cancelled")
            try:
                yield
            except OSError as error:
                raise OSError(error.errno, f"cannot {action} {self.path}: {error.strerror}") from None

    def _create(self) -> None:
        if os.path.realpath(self._directory) != self._directory:
            raise OSError(errno.ELOOP, "its directory was replaced by a symbolic link")
        # It gets the mode of an existing file later. The umask decides that of a new one.
        mode = 0o600 if self._old else 0o666
        with _listing:
            self._descriptor = os.open(self._temporary(self._id), os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
            _open_for_writing.add(self._descriptor)

    def _delete_others(self) -> None:
        """Tries each ID under this file's name. Only the file system knows which names are one file."""
        for name in os.listdir(self._directory):
            if INFIX in name and (found := TEMPORARY_NAME.search(name)) and found[1] != self._id:
                with suppress(FileNotFoundError):
                    os.unlink(self._temporary(found[1]))

    def _write(self, new: bytes) -> None:
        assert self._descriptor is not None
        with open(self._descriptor, "wb", closefd=False) as file:
            file.write(new)
        if self._old:
            self._old.check_writable(self.path)
            self._old.copy_metadata_to(self._descriptor)
        _sync(self._descriptor)

    def _reopen(self) -> bool:
        """Keeps the file open only for reading. After the rename, it would otherwise look like a save in progress."""
        assert self._descriptor is not None
        reopened = snapshot.open_for_reading(self._temporary(self._id))
        if reopened is None:
            return False
        is_own = os.path.samestat(os.fstat(self._descriptor), os.fstat(reopened))
        self._close()
        self._descriptor = reopened
        return is_own

    def _rename(self) -> bool:
        """Returns false if another writer has deleted the file, or a tool such as Git has put a copy in its place."""
        assert self._descriptor is not None
        temporary = self._temporary(self._id)
        try:
            if not os.path.samestat(os.fstat(self._descriptor), os.lstat(temporary)):
                return False
            os.rename(temporary, self.path)
        except FileNotFoundError:
            return False
        except OSError as error:
            if error.errno == errno.EBUSY:
                raise OSError(errno.EBUSY, "it is mounted alone; mount its directory instead") from None
            raise
        return True

    def _sync_directory(self) -> None:
        descriptor = os.open(self._directory, os.O_RDONLY)
        try:
            _sync(descriptor)
        except OSError as error:
            # Some file systems cannot sync a directory.
            if error.errno != errno.EINVAL:
                raise
        finally:
            os.close(descriptor)

    def _temporary(self, attempt_id: str) -> str:
        return os.path.join(self._directory, f".{self._name}{INFIX}{attempt_id}")


def _sync(descriptor: int) -> None:
    if sys.platform == "darwin":
        import fcntl

        # There, fsync does not flush the drive's cache.
        fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
    else:
        os.fsync(descriptor)
