"""Reads and advances the versions of threads. `_writer` describes the protocol."""

from __future__ import annotations

from langchain_core.runnables import RunnableConfig

from ... import AsyncClient
from ..._async.views import unenclosed_memory

# isort: split
from ..._leases.grant import Grant
from ...errors import Conflict
from .._conflict import CheckpointConflict
from .._lease import lease_on
from .._writer import FenceOnly, Writer, thread_of


class AsyncVersions:
    """The versions in the shared memory of one client."""

    def __init__(self, client: AsyncClient) -> None:
        self._memory = unenclosed_memory(client)

    async def note(self, writer: Writer, config: RunnableConfig) -> None:
        """Gives a new writer the current version."""
        if isinstance(writer, FenceOnly):
            await self.advance(writer, config)
        else:
            item = await self._memory.read(writer.key, lease=lease_on(thread_of(config), config))
            writer.saw(item.version)

    async def advance(self, writer: Writer, config: RunnableConfig) -> None:
        """Raises `CheckpointConflict` if another writer has advanced the version, or `LeaseLost`."""
        lease = lease_on(thread_of(config), config)
        if lease is not None:
            lease.check()
        if isinstance(writer, FenceOnly):
            if lease is not None:
                await self._memory.read(writer.key, lease=lease)
            return
        try:
            await self._write(writer, lease)
        except Conflict as error:
            raise CheckpointConflict(
                f"another run wrote to thread {thread_of(config)!r} after this run read it; "
                "finish any open stream of the thread and continue from the latest state, "
                "or use exclusive() to make runs wait for each other",
                error.problem,
            ) from error

    async def forget(self, key: str) -> None:
        """Removes the version of a thread."""
        # Earlier releases kept a further key for each subgraph.
        async for item in self._memory.search(prefix=key):
            await self._memory.remove(item.key)

    async def _write(self, writer: Writer, lease: Grant | None) -> None:
        if writer.version is None:
            await self._memory.write(writer.key, None, lease=lease)
            return
        earlier, expected = writer.last_expected, -1
        # A step that another call began may have been applied before this call, and so proves nothing.
        while expected <= earlier:
            expected, name = writer.next_step()
            try:
                version = await self._memory.write(
                    writer.key, None, expected=expected, lease=lease, idempotency_key=name
                )
            except Conflict:
                if writer.version == expected:
                    raise
                # Another call completed this step, and the store has forgotten its name.
                earlier = expected
            else:
                writer.saw(version)
