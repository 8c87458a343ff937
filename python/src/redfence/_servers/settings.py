"""Where a server that this package starts keeps its locks and memory."""

from __future__ import annotations

import os
import re
import warnings
from collections.abc import Iterable
from dataclasses import dataclass

from ..errors import Rejected, SharingWarning

Nodes = str | Iterable[str]

LOCAL_NODES = "local"

# A URL, which may name a driver as in SQLAlchemy, or libpq's key=value form.
_POSTGRES = re.compile(r"(?i:postgres(ql)?(\+\w+)?:)|[a-z_]+\s*=")

_REPLICATED = re.compile(r"(etcds?|zookeeper)://", re.IGNORECASE)


@dataclass(frozen=True, repr=False)
class Settings:
    """The URLs can contain passwords, so they stay out of command lines and tracebacks."""

    nodes: tuple[str, ...]
    backend: str
    store: str
    restart_after_total_loss: bool
    use_environment: bool = True
    has_local_locks: bool = False
    """Whether the user has chosen the server's own locks, with the nodes `local`."""

    @classmethod
    def of(
        cls, nodes: Nodes | None, store: str | None, restart_after_total_loss: bool, use_environment: bool = True
    ) -> Settings:
        """The arguments, with the environment as their default."""

        def variable(name: str) -> str:
            return os.environ.get(name, "").strip() if use_environment else ""

        given = list(nodes) if isinstance(nodes, Iterable) and not isinstance(nodes, str) else [nodes or ""]
        if not given or not all(isinstance(url, str) for url in given):
            raise Rejected('nodes must be a URL or a non-empty list of URLs, such as ["redis://HOST:6379"]')
        if store is not None and not isinstance(store, str):
            raise Rejected(f"store must be a URL as a str, not a {type(store).__name__}")
        text = ",".join(given).strip()
        if not text:
            backend = variable("REDFENCE_BACKEND")
            text = variable("REDFENCE_NODES")
        elif _POSTGRES.match(text) or _REPLICATED.match(text):
            backend = text
            text = ""
        else:
            backend = ""
        is_local = text == LOCAL_NODES
        urls = () if is_local else tuple(url for url in re.split(r"[,\s]+", text) if url)
        database = backend if _POSTGRES.match(backend) else ""
        store = store or variable("REDFENCE_STORE") or database
        return cls(urls, backend, store, restart_after_total_loss, use_environment, is_local)

    @property
    def namespace(self) -> str:
        """The server reads the same variable."""
        return self._inherited().get("REDFENCE_NAMESPACE", "")

    @property
    def has_locks(self) -> bool:
        """Whether the user has chosen where the locks are."""
        return bool(self.nodes or self.backend)

    def flags(self) -> list[str]:
        """Options of any `redfence` command."""
        single = ["--allow-weak-quorum"] if len(self.nodes) == 1 else []
        restart = ["--restart-after-total-loss"] if self.restart_after_total_loss else []
        return single + restart

    def arguments(self) -> list[str]:
        """Options of `redfence serve`."""
        return self.flags() + (["--store", self.store] if self.store.startswith("sqlite:") else [])

    def environment(self) -> dict[str, str]:
        """The environment of `redfence serve`."""
        own = {"REDFENCE_NODES": ",".join(self.nodes), "REDFENCE_BACKEND": self.backend, "REDFENCE_STORE": self.store}
        # The client reads the server's log as text.
        own["REDFENCE_LOG_FORMAT"] = ""
        return {name: value for name, value in {**self._inherited(), **own}.items() if value or name not in own}

    def _inherited(self) -> dict[str, str]:
        if self.use_environment:
            return dict(os.environ)
        others = {name: value for name, value in os.environ.items() if not name.startswith("REDFENCE_")}
        # Without this variable, the server would read the user's configuration file.
        return {**others, "REDFENCE_CONFIG": os.devnull}

    @property
    def lacks_shared_store(self) -> bool:
        """Whether other machines may have the same locks, but would each have a store of their own."""
        return self.has_locks and not self.store and not "".join(self.nodes).startswith("embedded:")

    @property
    def lacks_shared_locks(self) -> bool:
        """Whether others may have the same store, but would each have locks of their own."""
        return not (self.has_locks or self.has_local_locks) and self.store not in ("", "in-process")

    def warn_if_half_shared(self) -> None:
        """Warns if only the locks or only the memory reach beyond this process. Call it two frames below the user."""
        if self.lacks_shared_store:
            message = (
                "the locks are shared, but the memory is private to this process; pass store= or set REDFENCE_STORE "
                '(store="in-process" if you use only locks)'
            )
        elif self.lacks_shared_locks:
            message = (
                "the memory is shared, but the locks are private to this process; stop all clients, and for each "
                "pass nodes= or set REDFENCE_NODES, or use redfence.shared() on one machine"
            )
        else:
            return
        warnings.warn(message, SharingWarning, stacklevel=4)

    def warn_if_name_is_ignored(self, name: str) -> None:
        """Warns if both locks and memory are outside the directory of `name`. Call it two frames below the user."""
        if not (self.has_locks and self.store) or "".join(self.nodes).startswith("embedded:"):
            return
        # A namespace separates only what is in Redis.
        if self.backend or self.store.startswith("sqlite:") or _POSTGRES.match(self.store):
            warn_of_ignored_name(name, "give each application its own lock service and database")
        elif name not in re.split(r"[^\w.-]+", self.namespace):
            namespace = f"{self.namespace}{name}:"
            warn_of_ignored_name(name, f"set REDFENCE_NAMESPACE={namespace} (existing locks and values do not move)")


def warn_of_ignored_name(name: str, remedy: str, stacklevel: int = 5) -> None:
    """Warns that `shared(name)` reaches the same locks as every other name."""
    message = (
        f"shared({name!r}) is not separate from other names, because the name only selects a local directory "
        f"and these locks are elsewhere; to separate applications, {remedy}; "
        "to keep using the present data without this warning, call shared() without a name"
    )
    warnings.warn(message, SharingWarning, stacklevel=stacklevel)
