"""Reads and advances the versions of threads. `_writer` describes the protocol."""

# Written by make_sync.py from _async: change that.

from __future__ import annotations

from langchain_core.runnables import RunnableConfig

from ... import Client
from ..._sync.views import unenclosed_memory

# isort: split
from ..._leases.grant import Grant
from ...errors import Conflict
from .._conflict import CheckpointConflict
from .._lease import lease_on
from .._writer import FenceOnly, Writer, thread_of


class Versions:
    """The versions in the shared memory of one client."""

    def __init__(self, client: Client) -> None:
        self._memory = unenclosed_memory(client)

    def note(self, writer: Writer, config: RunnableConfig) -> None:
        """Gives a new writer the current version."""
        if isinstance(writer, FenceOnly):
            self.advance(writer, config)
        else:
            item = self._memory.read(writer.key, lease=lease_on(thread_of(config), config))
            writer.saw(item.version)

    def advance(self, writer: Writer, config: RunnableConfig) -> None:
        """Raises `CheckpointConflict` if another writer has advanced the version, or `LeaseLost`."""
        lease = lease_on(thread_of(config), config)
        if lease is not None:
            lease.check()
        if isinstance(writer, FenceOnly):
            if lease is not None:
                self._memory.read(writer.key, lease=lease)
            return
        try:
            self._write(writer, lease)
        except Conflict as error:
            raise CheckpointConflict(
                f"another run wrote to thread {thread_of(config)!r} after this run read it; "
                "finish any open stream of the thread and continue from the latest state, "
                "or use exclusive() to make runs wait for each other",
                error.problem,
            ) from error

    def forget(self, key: str) -> None:
        """Removes the version of a thread."""
        # Earlier releases kept a further key for each subgraph.
        for item in self._memory.search(prefix=key):
            self._memory.remove(item.key)

    def _write(self, writer: Writer, lease: Grant | None) -> None:
        if writer.version is None:
            self._memory.write(writer.key, None, lease=lease)
            return
        earlier, expected = writer.last_expected, -1
        # A step that another call began may have been applied before this call, and so proves nothing.
        while expected <= earlier:
            expected, name = writer.next_step()
            try:
                version = self._memory.write(
                    writer.key, None, expected=expected, lease=lease, idempotency_key=name
                )
            except Conflict:
                if writer.version == expected:
                    raise
                # Another call completed this step, and the store has forgotten its name.
                earlier = expected
            else:
                writer.saw(version)
