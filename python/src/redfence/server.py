"""A `redfence serve` that belongs to this process."""

from __future__ import annotations

import atexit
import json
import os
import secrets
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from dataclasses import replace
from pathlib import Path

from ._runtime.fork import in_forked_child, this_process
from ._servers.server_log import repeat_warnings
from ._servers.settings import Nodes, Settings
from .errors import RedfenceError, Rejected

PROGRAM_ADVICE = (
    "the program redfence must have the release of this package, so reinstall the package, or upgrade the program "
    "in REDFENCE_BIN or on the PATH"
)

# The program's exit codes for wrong arguments and for a wrong configuration.
PERMANENT_EXITS = (2, 78)

_running: set[Server] = set()


def _disown_servers() -> None:
    """A server runs until its stdin ends, so a forked child must not keep that pipe open."""
    while _running:
        _running.pop()._close_pipes()


in_forked_child(_disown_servers)


def binary() -> str:
    """The program `redfence`: REDFENCE_BIN, the one that came with this package, or the one on the PATH."""
    named = os.environ.get("REDFENCE_BIN")
    if named:
        return named
    name = "redfence.exe" if sys.platform == "win32" else "redfence"
    for scheme in (None, f"{os.name}_user"):
        folder = sysconfig.get_path("scripts") if scheme is None else sysconfig.get_path("scripts", scheme)
        if (Path(folder) / name).is_file():
            return str(Path(folder) / name)
    found = shutil.which(name)
    if found is None:
        raise RedfenceError(
            "the program redfence was not found, so no server can be started: install the full package, "
            "put redfence on the PATH or in REDFENCE_BIN, or connect to a running server with Client(url)"
        )
    return found


def _private_folder() -> str:
    """A new directory whose path leaves room for a socket's name: macOS allows 103 bytes in all."""
    is_too_long = sys.platform != "win32" and len(os.fsencode(tempfile.gettempdir())) > 75
    return tempfile.mkdtemp(prefix="redfence-", dir="/tmp" if is_too_long else None)


def _admitting_only(token: str, file: Path) -> list[str]:
    """Writes a token file, and returns the options that give its client all that a server without tokens allows."""
    rights = ["lock", "read", "write", "overview", "admin"]
    file.write_text(json.dumps([{"name": "local", "token": token, "rights": rights}]))
    return ["--tokens", str(file), "--unlimited-terms"]


class Server:
    """A server of this process alone. It ends with it, also when the process is killed."""

    def __init__(
        self,
        *,
        nodes: Nodes | None = None,
        store: str | None = None,
        listen: str | None = None,
        restart_after_total_loss: bool = False,
        use_environment: bool = True,
    ) -> None:
        """Starts it with these Redis nodes and this store; see `redfence serve --help`.

        Without nodes it starts three of its own, and nobody else shares its locks. It listens on a socket that only
        this user can open, unless `listen` names another address. On Windows, that is a loopback port. The `url` of a
        port contains a token. The defaults come from the environment unless `use_environment` is false, as for
        `redfence.local`.
        """
        settings = Settings.of(nodes, store, restart_after_total_loss, use_environment)
        settings = replace(settings, store=settings.store or "in-process")
        program = binary()
        self._creator = this_process()
        self._folder = _private_folder()
        private = "127.0.0.1:0" if sys.platform == "win32" else f"unix:{self._folder}/socket"
        command = [program, "serve", "--stop-with-stdin", "--listen", listen or private]
        command += settings.arguments() + ([] if settings.has_locks else ["--embedded", "3"])
        # Not every system tells the server which user has connected to a port.
        needs_token = not (listen or private).startswith("unix:")
        token = secrets.token_hex(16) if needs_token else None
        if token:
            command += _admitting_only(token, Path(self._folder, "tokens.json"))
        messages = Path(self._folder, "messages")
        with messages.open("wb") as errors:
            # Unbuffered pipes have no mutex that a fork could leave locked.
            self._process = subprocess.Popen(
                command,
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                env=settings.environment(),
                # Ctrl-C and a notebook's interrupt go to the whole process group.
                start_new_session=True,
                creationflags=getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0),
            )
        _running.add(self)
        atexit.register(self.stop)
        assert self._process.stdout is not None
        self.url = self._process.stdout.readline().decode().strip()
        """For `Client`, also in other processes of this user."""
        if not self.url:
            kind = Rejected if self._process.wait() in PERMANENT_EXITS else RedfenceError
            said = messages.read_text(errors="replace").strip()
            self.stop()
            raise kind(f"redfence serve did not start: {said}")
        if token:
            self.url = self.url.replace("://", f"://:{token}@", 1)
        repeat_warnings(messages.read_text(errors="replace"))

    def stop(self) -> None:
        """Stops it. Locks that are still held end with their TTL. In a forked child the server is left running."""
        atexit.unregister(self.stop)
        self._close_pipes()
        _running.discard(self)
        if self._creator != this_process():
            return
        if sys.platform != "win32":
            # A child that was forked by C code, or while the server was starting, still has the pipe.
            self._process.terminate()
        try:
            self._process.wait(15)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        shutil.rmtree(self._folder, ignore_errors=True)

    def _close_pipes(self) -> None:
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None:
                pipe.close()
