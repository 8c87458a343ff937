"""A `redfence serve` that the processes of one user on one machine share.

`redfence attach` finds or starts it, and names the files that a client keeps open. The server stops when no
process has them open any more, so a killed client leaves nothing to clean up.
"""

from __future__ import annotations

import fcntl
import json
import os
import re
import socket
import subprocess
import time
import weakref
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from .._runtime.deadline import now
from ..errors import RedfenceError, Rejected, Unavailable, Unsupported, _Misconfigured
from ..server import PERMANENT_EXITS, PROGRAM_ADVICE, binary
from .server_log import repeat_warnings
from .settings import Settings

# The first release whose shared server this client can use.
OLDEST_SERVER = "0.9.0"

# How long a process that cannot restart the server waits for another to do so, as during an upgrade.
RESTART_TIMEOUT = 5.0


class SharedServer:
    """One client's hold on the server of a name or an absolute path. Forked children inherit it."""

    def __init__(self, name: str, settings: Settings, replaces_default: bool = False) -> None:
        """`replaces_default` refuses the name if that of `default` has data."""
        # This client can restart the server later, from another working directory.
        kind, _, file = settings.store.partition(":")
        if kind == "sqlite" and file not in ("", ":memory:"):
            settings = replace(settings, store=f"sqlite:{Path(file).resolve()}")
        self._command = [binary(), "attach", f"--shared={name}", *settings.flags()]
        self._environment = settings.environment()
        self._user = os.geteuid()
        with ExitStack() as files, self._attach(*["--replaces-default"] * replaces_default) as report:
            self._directory: str = report["directory"]
            # A process that has dropped root's privileges could not open this file again.
            self._announcement = _keep(files, os.path.join(self._directory, "server.lock"), os.O_RDONLY)
            self._refuse_old_server()
            _keep(files, report["clients"], os.O_RDWR)
            if report["guard"]:
                fcntl.flock(_keep(files, report["guard"], os.O_RDONLY), fcntl.LOCK_SH)
            self._workers = _keep(files, report["workers"], os.O_RDONLY) if report["workers"] else None
            self._let_go = weakref.finalize(self, files.pop_all().close)
        self._let_go.atexit = False
        self._command += ["--held", report["hold"]]
        self.url = f"unix:{report['socket']}"
        self.local_store = f"sqlite:{self._directory}/memory.sqlite"
        self.warnings: list[str] = report["warnings"]
        """Reasons why other processes with the same name may not share these locks."""
        self.outdated: str | None = report.get("outdated")
        """What to do about the server, if it was of an older release when this client last found it."""

    def start(self) -> str:
        """Returns the server's socket when it accepts connections, and starts one if necessary."""
        try:
            if os.geteuid() != self._user and not os.access(self._directory, os.W_OK | os.X_OK, effective_ids=True):
                return self._socket_for_workers()
            with self._attach() as report:
                self.outdated = report.get("outdated")
                return str(report["socket"])
        finally:
            # After any other error, the client still tries the socket.
            self._refuse_old_server()

    def stop(self) -> None:
        """Lets go of the server, which stops if this was its last client."""
        self._let_go()

    def _refuse_old_server(self) -> None:
        """`redfence attach` checks this too, unless that program is itself too old."""
        announcement = os.pread(self._announcement, 65536, 0)
        # The file is empty while a server starts.
        if announcement and _release(announcement) < _numbers(OLDEST_SERVER):
            raise Unsupported(
                f"the shared server in {self._directory} is older than {OLDEST_SERVER}; end all its clients, and the "
                f"next one starts a new server, without the data of an in-process store. For that, {PROGRAM_ADVICE}"
            )

    def _socket_for_workers(self) -> str:
        """A process that has dropped root's privileges connects through a descriptor that it has inherited."""
        path = f"/proc/self/fd/{self._workers}/socket"
        until = now() + RESTART_TIMEOUT
        while self._workers is not None and now() < until:
            with socket.socket(socket.AF_UNIX) as probe:
                probe.settimeout(1)
                if probe.connect_ex(path) == 0:
                    return path
            time.sleep(0.02)
        raise _Misconfigured(
            f"this process has changed its user, and can neither reach nor restart the server in {self._directory}; "
            "restart the application, and pass a directory= that belongs to the user of its workers"
        )

    @contextmanager
    def _attach(self, *options: str) -> Iterator[dict[str, Any]]:
        """The command's report. The command keeps the server running until the block ends."""
        # Unbuffered pipes have no mutex that a fork could leave locked.
        with subprocess.Popen(
            [*self._command, *options],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=self._environment,
            start_new_session=True,
        ) as process:
            assert process.stdin is not None and process.stdout is not None
            try:
                said = ""
                while line := process.stdout.readline().decode(errors="replace"):
                    if line.startswith('{"schema":"redfence.attach/1"'):
                        break
                    said += line.removeprefix("error: ")
                else:
                    raise self._failure(process.wait(), said.strip())
                report = json.loads(line)
                repeat_warnings(report["log"])
                yield report
            except BaseException:
                process.kill()
                raise
            # A child that another thread has forked can keep the pipe open, so closing it is not enough.
            with suppress(BrokenPipeError):
                process.stdin.write(b"\n")

    def _failure(self, exit_code: int, said: str) -> RedfenceError:
        """The error of a command that has ended without a report."""
        if "unrecognized subcommand 'attach'" in said:
            return Unsupported(f"{self._command[0]} is older than {OLDEST_SERVER}; {PROGRAM_ADVICE}")
        message = said or f"{self._command[0]} attach ended without an answer"
        if exit_code not in PERMANENT_EXITS:
            return Unavailable(message)
        # Only its message tells the refusal of an old server from other errors of the configuration.
        if " is too old (" in said:
            return Unsupported(message)
        return Rejected(message)


def _release(announcement: bytes) -> list[int]:
    """The release that a server's lock file names. Nothing, which precedes every release, if it names none."""
    try:
        return _numbers(json.loads(announcement)["version"])
    except (ValueError, KeyError, TypeError):
        return []


def _numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)[:3]]


def _keep(files: ExitStack, path: str, flags: int) -> int:
    """Opens a file that may stay open until the process exits, without a ResourceWarning."""
    descriptor = os.open(path, flags)
    files.callback(os.close, descriptor)
    return descriptor
