"""Where a server that this package starts keeps its locks and memory."""

from __future__ import annotations

import os
import re
import warnings
from collections.abc import Iterable
from dataclasses import dataclass

from .errors import Rejected, SharingWarning

Nodes = str | Iterable[str]


@dataclass(frozen=True, repr=False)
class Settings:
    """The URLs can contain passwords, so they stay out of command lines and tracebacks."""

    nodes: tuple[str, ...]
    backend: str
    store: str
    restart_after_total_loss: bool

    @classmethod
    def of(cls, nodes: Nodes | None, store: str | None, restart_after_total_loss: bool) -> Settings:
        """The arguments, with the environment as their default."""
        given = [nodes or ""] if nodes is None or isinstance(nodes, str) else list(nodes)
        if not given or not all(isinstance(url, str) for url in given):
            raise Rejected('nodes must be a URL or a non-empty list of URLs, such as ["redis://HOST:6379"]')
        text = ",".join(given)
        backend = "" if text else _variable("REDFENCE_BACKEND")
        urls = tuple(url for url in re.split(r"[,\s]+", text or _variable("REDFENCE_NODES")) if url)
        database = backend if backend.startswith(("postgres://", "postgresql://")) else ""
        return cls(urls, backend, store or _variable("REDFENCE_STORE") or database, restart_after_total_loss)

    @property
    def namespace(self) -> str:
        """The server reads the same variable."""
        return os.environ.get("REDFENCE_NAMESPACE", "")

    @property
    def has_locks(self) -> bool:
        """Whether the user has chosen where the locks are."""
        return bool(self.nodes or self.backend)

    def arguments(self) -> list[str]:
        """Options of `redfence serve`."""
        single = ["--allow-weak-quorum"] if len(self.nodes) == 1 else []
        restart = ["--restart-after-total-loss"] if self.restart_after_total_loss else []
        file = ["--store", self.store] if self.store.startswith("sqlite:") else []
        return single + restart + file

    def environment(self) -> dict[str, str]:
        """The environment of `redfence serve`."""
        own = {"REDFENCE_NODES": ",".join(self.nodes), "REDFENCE_BACKEND": self.backend, "REDFENCE_STORE": self.store}
        return {name: value for name, value in {**os.environ, **own}.items() if value or name not in own}

    def warn_if_half_shared(self, scope: str, alternative: str = "") -> None:
        """Warns if only the locks or only the memory reach beyond `scope`. Call it two frames below the user."""
        if self.has_locks and not self.store and not "".join(self.nodes).startswith("embedded:"):
            message = (
                f"the locks are shared, but the memory is private to {scope}; pass store= or set REDFENCE_STORE "
                '(store="in-process" if you use only locks)'
            )
        elif not self.has_locks and self.store not in ("", "in-process"):
            message = (
                f"the memory is shared, but the locks are private to {scope}; pass nodes= or set REDFENCE_NODES"
                f"{alternative}"
            )
        else:
            return
        warnings.warn(message, SharingWarning, stacklevel=4)


def _variable(name: str) -> str:
    return os.environ.get(name, "").strip()
