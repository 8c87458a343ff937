"""A `redfence serve` that the processes of one user on one machine share.

The kernel does the bookkeeping, so a killed process leaves nothing to clean up:

- The server's stdin is a FIFO that every client holds open. It stops when the last client has gone.
- The server's stdout is a file that it inherits with an exclusive flock. Only one server can run.
- The server and its clients hold a shared flock on a guard file outside the directory. It names their FIFO, so
  a directory that was deleted and created again cannot grant their locks a second time.

A client that cannot connect and obtains the flock starts the next server.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import socket
import stat
import subprocess
import threading
import time
import weakref
from contextlib import ExitStack, suppress
from dataclasses import replace
from io import FileIO
from pathlib import Path

from ._deadline import now
from ._fork import in_forked_child
from ._server_log import log_migrations
from ._settings import Settings
from .errors import Rejected, Unavailable
from .server import binary

START_TIMEOUT = 60.0

# How long to wait for the server of a deleted directory to notice that its last client has left.
STOP_TIMEOUT = 5.0

# `sun_path` has 104 bytes on macOS, and 108 on Linux.
MAX_SOCKET_PATH = 100

# The shell exits at once, so no process manager sees the server as a child of its worker.
DETACH = 'exec 3<&0; "$@" <&3 3<&- & echo $! >"$0"'

# The open lock files, and the thread that opened each.
_locks: dict[FileIO, int] = {}


def _drop_inherited_locks() -> None:
    while _locks:
        lock, thread = _locks.popitem()
        # gevent's subprocess module runs fork hooks, and the server that it starts needs its lock.
        if thread != threading.get_ident():
            lock.close()


in_forked_child(_drop_inherited_locks)


class SharedServer:
    """One client's hold on the server of a directory. Forked children inherit it."""

    def __init__(self, directory: Path, settings: Settings) -> None:
        # Each client can restart the server, possibly from another working directory.
        kind, _, file = settings.store.partition(":")
        if kind == "sqlite" and file not in ("", ":memory:"):
            settings = replace(settings, store=f"sqlite:{Path(file).resolve()}")
        namespace = (settings.namespace,) if settings.namespace else ()
        self._identity = _digest(repr((sorted(settings.nodes), settings.backend, settings.store, *namespace)))
        if settings.has_locks and settings.store:
            # No data is kept here, so servers with different settings can run side by side.
            directory /= self._identity
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        settings = replace(settings, store=settings.store or f"sqlite:{directory / 'memory.sqlite'}")
        self._directory = directory
        self._socket = _socket_path(directory)
        self.url = f"unix:{self._socket}"
        self._command = [binary(), "serve", "--stop-with-stdin", "--listen", self.url, *settings.arguments()]
        self._command += [] if settings.has_locks else ["--data-dir", str(directory)]
        self._environment = settings.environment()
        with suppress(FileExistsError):
            os.mkfifo(directory / "clients", 0o600)
        self._await_other_settings()
        files = ExitStack()
        self._let_go = weakref.finalize(self, files.close)
        self._let_go.atexit = False
        try:
            self._fifo = _inode(_hold(files, directory / "clients", 0).fileno())
            self._guard = _open_guard(files, directory)
            if self._guard is not None:
                self._claim(self._guard)
            self.start()
        except BaseException:
            self.stop()
            raise

    def start(self) -> None:
        """Returns when a server accepts connections, and starts one if necessary."""
        until, launched = now() + START_TIMEOUT, False
        while not self._is_up():
            if _inode(self._directory / "clients") != self._fifo:
                raise self._deleted()
            with FileIO(self._directory / "server.lock", "a") as lock:
                _locks[lock] = threading.get_ident()
                try:
                    if _try_lock(lock):
                        if launched:
                            raise Unavailable(f"redfence serve did not start: {self._read('server.log')[-2000:]}")
                        self._launch(lock)
                        launched = True
                finally:
                    _locks.pop(lock, None)
            if now() > until:
                raise Unavailable(f"redfence serve did not start in time; see {self._directory / 'server.log'}")
            time.sleep(0.01)
        if launched:
            log_migrations(self._read("server.log"))
        if self._read("settings") != self._identity:
            raise Rejected(
                f"the server in {self._directory} runs with other nodes or another store; "
                "give all processes the same settings, or use another name"
            )

    def stop(self) -> None:
        """Lets go of the server, which stops if this was its last client."""
        self._let_go()

    def _claim(self, guard: FileIO) -> None:
        until = now() + STOP_TIMEOUT
        while True:
            if _try_lock(guard):
                guard.truncate(0)
                guard.write(self._fifo)
            if _try_lock(guard, fcntl.LOCK_SH) and os.pread(guard.fileno(), 100, 0) == self._fifo:
                return
            fcntl.flock(guard, fcntl.LOCK_UN)
            if now() > until:
                raise self._deleted()
            time.sleep(0.02)

    def _deleted(self) -> Rejected:
        return Rejected(
            f"{self._directory} was deleted or replaced while in use, and its locks may still be held; "
            "close all clients that opened it earlier, then call shared() again"
        )

    def _await_other_settings(self) -> None:
        """A server whose last client has just left needs a moment to notice."""
        until = now() + 1
        while self._is_up() and self._read("settings") != self._identity and now() < until:
            time.sleep(0.02)

    def _is_up(self) -> bool:
        # The server binds first, and prints its URL when the store is open.
        with socket.socket(socket.AF_UNIX) as probe:
            probe.settimeout(1)
            return probe.connect_ex(str(self._socket)) == 0 and bool(self._read("server.lock"))

    def _read(self, name: str) -> str:
        try:
            return (self._directory / name).read_text(errors="replace").strip()
        except FileNotFoundError:
            return ""

    def _launch(self, lock: FileIO) -> None:
        directory = self._directory
        lock.truncate(0)
        (directory / "settings").write_text(self._identity)
        with suppress(FileNotFoundError):
            (directory / "server.log").replace(directory / "server.previous.log")
        with (
            FileIO(os.open(directory / "clients", os.O_RDONLY | os.O_NONBLOCK)) as clients,
            FileIO(directory / "server.log", "w") as log,
        ):
            os.set_blocking(clients.fileno(), True)
            command = ["/bin/sh", "-c", DETACH, str(directory / "server.pid"), *self._command]
            subprocess.run(
                command,
                stdin=clients,
                stdout=lock,
                stderr=log,
                pass_fds=[] if self._guard is None or self._guard.closed else [self._guard.fileno()],
                env=self._environment,
                start_new_session=True,
            )


def _try_lock(file: FileIO, mode: int = fcntl.LOCK_EX) -> bool:
    try:
        fcntl.flock(file, mode | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _inode(file: Path | int) -> bytes:
    """Identifies a file for as long as any process keeps it open. Empty if the file is missing."""
    try:
        found = os.stat(file)
    except FileNotFoundError:
        return b""
    return f"{found.st_dev}:{found.st_ino}".encode()


def _hold(files: ExitStack, path: Path, flags: int) -> FileIO:
    """Opens a file that may stay open until the process exits, without a ResourceWarning."""
    descriptor = os.open(path, os.O_RDWR | flags, 0o600)
    files.callback(os.close, descriptor)
    return files.enter_context(FileIO(descriptor, "r+", closefd=False))


def _open_guard(files: ExitStack, directory: Path) -> FileIO | None:
    """Returns `None` where /tmp is unusable, as in a read-only container."""
    try:
        return _hold(files, _runtime_directory() / f"{_digest(str(directory))}.guard", os.O_CREAT | os.O_APPEND)
    except (OSError, Rejected):
        return None


def _digest(text: str) -> str:
    return hashlib.sha256(os.fsencode(text)).hexdigest()[:16]


def _socket_path(directory: Path) -> Path:
    if len(bytes(directory / "socket")) <= MAX_SOCKET_PATH:
        return directory / "socket"
    return _runtime_directory() / _digest(str(directory))


def _runtime_directory() -> Path:
    # TMPDIR can differ between processes that must find the same files.
    short = Path(f"/tmp/redfence-{os.geteuid()}")
    short.mkdir(mode=0o700, exist_ok=True)
    found = short.lstat()
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid() or found.st_mode & 0o077:
        raise Rejected(f"{short} is not a private directory of this user; remove it, or pass a shorter directory=")
    return short
