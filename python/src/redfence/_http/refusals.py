"""The calls that a client refuses, because its server is not the one that the program's other processes use."""

from __future__ import annotations

from dataclasses import dataclass

_LOCK_PATHS = ("/v1/leases", "/v1/locks", "/v1/leaders")
_MEMORY_PATHS = tuple(
    f"/v1/{name}" for name in ("memory", "entries", "keys", "search", "transactions", "history", "tasks", "budgets")
)


@dataclass(frozen=True)
class Refusal:
    paths: tuple[str, ...]
    message: str


def without_store(local_store: str) -> Refusal:
    """`local_store` is the URL of the store in the server's directory."""
    return Refusal(
        _MEMORY_PATHS,
        "the locks are shared between machines, but each machine would have its own memory; pass a store that all "
        f"can reach as store= or REDFENCE_STORE, or store={local_store!r} for this machine's. A new store is empty, so "
        "stop the writers, and move any data with redfence memory export and import",
    )


WITHOUT_LOCKS = Refusal(
    _LOCK_PATHS,
    "the memory is shared between machines, but each machine would have its own locks; stop all clients, and pass "
    'shared ones as nodes= or REDFENCE_NODES, or nodes="local" if all clients are on this machine',
)

IN_POOL_PROCESS = Refusal(
    ("/",),
    "multiprocessing has imported the main module again, and its local() would give this process locks and memory of "
    "its own; call redfence.shared(name) instead",
)
