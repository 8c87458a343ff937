"""Clients that start their own server."""

from __future__ import annotations

import os
import re
import sys
import warnings
import weakref
from pathlib import Path

from .._http import refusals
from .._runtime.deadline import now
from .._servers.settings import LOCAL_NODES, Nodes, Settings, warn_of_ignored_name
from ..errors import Rejected, SharingWarning, Unsupported
from ..server import Server
from .forms import AsyncClient, Client


def shared(
    name: str | None = None,
    *,
    directory: str | os.PathLike[str] | None = None,
    nodes: Nodes | None = None,
    store: str | None = None,
    restart_after_total_loss: bool = False,
) -> Client:
    """A client with the same locks and durable memory as every other process of this user that makes this call.

    The first client starts a server, any client restarts it after a crash, and it stops after the last one. Its
    data is in `directory`, by default `~/.local/share/redfence/NAME`, which must be on a local file system.
    `redfence --shared NAME` gives MCP agents and shell commands the same locks and memory. Without a name, a
    directory and REDFENCE_URL, it uses the name or path in REDFENCE_SHARED, or else `default`.

    For several machines, pass `nodes` (Redis URLs, or that of another back end) and `store` (`redis://` or
    `postgres://`), or set REDFENCE_NODES or REDFENCE_BACKEND, and REDFENCE_STORE. A PostgreSQL back end is also the
    default store. With only one of the two, the calls that need the other raise `Rejected`; `nodes="local"` selects
    this machine's locks. If REDFENCE_URL is set and neither `directory`, `nodes` nor `store` is passed, that server is
    used. In both cases `name` separates neither keys nor locks, so passing one emits `SharingWarning`. On Redis,
    a REDFENCE_NAMESPACE that contains the name, such as `NAME:`, separates them and ends the warning.
    """
    return _shared(name, directory, nodes, store, restart_after_total_loss)


def shared_async(
    name: str | None = None,
    *,
    directory: str | os.PathLike[str] | None = None,
    nodes: Nodes | None = None,
    store: str | None = None,
    restart_after_total_loss: bool = False,
) -> AsyncClient:
    """The same as `shared`, for `await`."""
    return _shared(name, directory, nodes, store, restart_after_total_loss).asynchronous


def local(
    *,
    nodes: Nodes | None = None,
    store: str | None = None,
    restart_after_total_loss: bool = False,
    use_environment: bool = True,
) -> Client:
    """A client with a server of its own, which ends with it: for notebooks, scripts and tests.

    Locks and memory are private, unless `nodes` and `store` or their variables are set as for `shared`. With
    `use_environment=False` only the arguments count: the server reads no `REDFENCE_` variable and no configuration
    file. `restart_after_total_loss` passes `--restart-after-total-loss` to the server; see `redfence --help`.

    Forked children can use the client for as long as the process that created it keeps it open. In a pool's process
    that imports the main module again, the calls of a private client raise `Rejected`. The server listens on
    a Unix socket of this user, or on Windows on a loopback port with a random token.
    """
    return _private(nodes, store, restart_after_total_loss, use_environment)


def local_async(
    *,
    nodes: Nodes | None = None,
    store: str | None = None,
    restart_after_total_loss: bool = False,
    use_environment: bool = True,
) -> AsyncClient:
    """The same as `local`, for `await`."""
    return _private(nodes, store, restart_after_total_loss, use_environment).asynchronous


def _private(nodes: Nodes | None, store: str | None, restart: bool, use_environment: bool) -> Client:
    settings = Settings.of(nodes, store, restart, use_environment)
    if not settings.has_locks and settings.store in ("", "in-process") and _is_importing_main_again():
        # An error at this point would make the pool start new processes for ever.
        client = Client(f"unix:{os.devnull}")
        client.transport.endpoint.refusal = refusals.IN_POOL_PROCESS
        return client
    settings.warn_if_half_shared()
    if use_environment and os.environ.get("REDFENCE_URL") and not (settings.has_locks or settings.store):
        message = "local() starts a private server; to use the one in REDFENCE_URL, call redfence.shared()"
        warnings.warn(message, SharingWarning, stacklevel=3)
    nodes = (settings.backend or settings.nodes or LOCAL_NODES) if nodes else None
    server = Server(nodes=nodes, store=store, restart_after_total_loss=restart, use_environment=use_environment)
    return Client(server=server)


def _is_importing_main_again() -> bool:
    """True in a process that `spawn` or `forkserver` is preparing. It does not import multiprocessing."""
    process = sys.modules.get("multiprocessing.process")
    return process is not None and getattr(process.current_process(), "_inheriting", False)


def _shared(
    name: str | None, directory: str | os.PathLike[str] | None, nodes: Nodes | None, store: str | None, restart: bool
) -> Client:
    follows_variable = name is None and directory is None and not os.environ.get("REDFENCE_URL")
    of_variable = os.environ.get("REDFENCE_SHARED", "") if follows_variable else ""
    if name is None:
        name = "default"
    if not isinstance(name, str) or not re.fullmatch(r"\w[\w.-]*", name):
        raise Rejected("name must be a plain name such as my-app; pass a path as directory=, and URLs as nodes=")
    if "/" in of_variable:
        directory = of_variable
    if os.environ.get("REDFENCE_URL") and directory is None and nodes is None and store is None:
        if name != "default":
            warn_of_ignored_name(name, "give each its own server in REDFENCE_URL", stacklevel=4)
        return Client()
    if os.name != "posix":
        raise Unsupported("shared() needs Linux or macOS; on Windows, use WSL, or set REDFENCE_URL to a server")
    from .._servers.shared import SharedServer

    settings = Settings.of(nodes, store, restart)
    if name != "default":
        settings.warn_if_name_is_ignored(name)
    location = str(Path(directory).expanduser().resolve()) if directory else of_variable or name
    try:
        server = SharedServer(location, settings, replaces_default=bool(of_variable))
    except OSError as error:
        raise Rejected(f"cannot start a server for {location}: {error}") from error
    try:
        for message in server.warnings:
            warnings.warn(message, SharingWarning, stacklevel=3)
    except SharingWarning:
        server.stop()
        raise
    client = Client(server=server)
    # A cycle would keep the server running after the client has been dropped.
    endpoint = weakref.proxy(client.transport.endpoint)

    def start_server() -> None:
        endpoint.socket_path = server.start()
        endpoint.upgrade_advice = server.outdated

    if settings.lacks_shared_store:
        endpoint.refusal = refusals.without_store(server.local_store)
    elif settings.lacks_shared_locks and not settings.store.startswith("sqlite:"):
        endpoint.refusal = refusals.WITHOUT_LOCKS
    endpoint.start_server = start_server
    # It announces its release in its lock file.
    endpoint.needs_probe = False
    endpoint.note_server()
    endpoint.upgrade_advice = server.outdated
    endpoint.last_answer = now()
    return client
