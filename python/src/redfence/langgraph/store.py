"""LangGraph's store in shared memory."""

from __future__ import annotations

import asyncio
import math
import warnings
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime, timezone
from itertools import takewhile
from typing import Any, Literal
from urllib.parse import quote, unquote

from langgraph.store.base import (
    NOT_PROVIDED,
    BaseStore,
    GetOp,
    IndexConfig,
    Item,
    ListNamespacesOp,
    MatchCondition,
    NotProvided,
    Op,
    PutOp,
    Result,
    SearchItem,
    SearchOp,
    TTLConfig,
)

from .. import Client
from ._filters import to_json, translate
from ._index import Index, Vectors

_KEYS_PER_PAGE = 10_000


class RedfenceStore(BaseStore):
    """Items in the shared memory of a server, for all processes that use it.

    `index` enables semantic search by cosine similarity, and `ttl` sets the default expiry in minutes. Both take
    LangGraph's usual options. Expired items disappear without a sweeper.

    A search without a query returns the newest items first, or with `order="key"` orders them by namespace and key.

    `put` is last-write-wins, as in every store of LangGraph: what another has written since you read is lost. Use
    `update` where several agents change one item. A batch runs in order, and is not atomic.
    """

    __slots__ = ("_client", "_index", "_order", "_prefix", "embeddings", "index_config", "ttl_config")

    supports_ttl = True

    def __init__(
        self,
        client: Client,
        *,
        prefix: str = "store/",
        index: IndexConfig | None = None,
        ttl: TTLConfig | None = None,
        order: Literal["newest", "key"] = "newest",
    ) -> None:
        if order not in ("newest", "key"):
            raise ValueError(f'order must be "newest" or "key", not {order!r}')
        if index and index.get("distance_type", "cosine") != "cosine":
            raise ValueError('RedfenceStore supports only the distance_type "cosine"')
        self._client = client
        self._prefix = prefix
        self._order = order
        self._index = Index(index) if index else None
        self.embeddings = self._index.model if self._index else None
        self.index_config = index
        self.ttl_config = ttl

    def update(
        self,
        namespace: tuple[str, ...],
        key: str,
        change: Callable[[dict[str, Any] | None], Mapping[str, Any]],
        *,
        lock: bool = False,
        index: Literal[False] | list[str] | None = None,
        ttl: float | None | NotProvided = NOT_PROVIDED,
    ) -> dict[str, Any]:
        """Computes a new value from the current one and writes it exactly once, with its embeddings. Returns it.

        `change` is called again if another has written meanwhile. With `lock` others wait instead: for long work.
        `index` and `ttl` are as in `put`, except that the item keeps its expiry if no TTL is given or configured.
        """

        def embed(stored: dict[str, Any]) -> Vectors:
            return self._embed([PutOp(namespace, key, stored["value"], index)])[0]

        value: dict[str, Any] = self._client.memory.update(
            self._key(namespace, key),
            lambda there: _changed(change, there),
            lock=lock,
            embed=embed if self._index or index is False else None,
            ttl=self._update_ttl(ttl),
        )["value"]
        return value

    async def aupdate(
        self,
        namespace: tuple[str, ...],
        key: str,
        change: Callable[[dict[str, Any] | None], Mapping[str, Any]],
        *,
        lock: bool = False,
        index: Literal[False] | list[str] | None = None,
        ttl: float | None | NotProvided = NOT_PROVIDED,
    ) -> dict[str, Any]:
        """As `update`. `change` runs in a thread."""

        async def embed(stored: dict[str, Any]) -> Vectors:
            return (await self._aembed([PutOp(namespace, key, stored["value"], index)]))[0]

        stored = await self._client.asynchronous.memory.update(
            self._key(namespace, key),
            lambda there: asyncio.to_thread(_changed, change, there),
            lock=lock,
            embed=embed if self._index or index is False else None,
            ttl=self._update_ttl(ttl),
        )
        value: dict[str, Any] = stored["value"]
        return value

    def batch(self, ops: Iterable[Op]) -> list[Result]:
        """What the other methods call."""
        ops = list(ops)
        return self._execute_all(ops, self._embed(ops))

    async def abatch(self, ops: Iterable[Op]) -> list[Result]:
        """As `batch`, with the model's async methods."""
        ops = list(ops)
        return await asyncio.to_thread(self._execute_all, ops, await self._aembed(ops))

    def _embed(self, ops: list[Op]) -> list[Vectors]:
        return self._index.embed(ops) if self._index else [[] for _ in ops]

    async def _aembed(self, ops: list[Op]) -> list[Vectors]:
        return await self._index.aembed(ops) if self._index else [[] for _ in ops]

    def _update_ttl(self, minutes: float | None | NotProvided) -> float | None:
        if isinstance(minutes, NotProvided):
            return _seconds((self.ttl_config or {}).get("default_ttl"))
        return math.inf if minutes is None else _seconds(minutes)

    def _execute_all(self, ops: list[Op], vectors: list[Vectors]) -> list[Result]:
        return list(map(self._execute, ops, vectors))

    def _execute(self, op: Op, vectors: Vectors) -> Result:
        if isinstance(op, GetOp):
            there = self._client.memory.read(self._key(op.namespace, op.key), refresh_ttl=op.refresh_ttl).value
            return None if there is None else Item(**there, key=op.key, namespace=op.namespace)
        if isinstance(op, PutOp):
            self._put(op, vectors)
            return None
        if isinstance(op, SearchOp):
            return self._search(op, vectors)
        if isinstance(op, ListNamespacesOp):
            return self._namespaces(op)
        raise ValueError(f"unknown store operation {type(op).__name__}")

    def _put(self, op: PutOp, vectors: Vectors) -> None:
        memory, key = self._client.memory, self._key(op.namespace, op.key)
        if op.value is None:
            memory.remove(key)
        else:
            memory.write(key, _stored(op.value, memory.get(key)), embedding=vectors or None, ttl=_seconds(op.ttl))

    def _search(self, op: SearchOp, vectors: Vectors) -> list[SearchItem]:
        memory, prefix = self._client.memory, self._key(op.namespace_prefix, "")
        if op.query and self._index is None:
            warnings.warn("query is ignored, because this RedfenceStore was created without index=", stacklevel=6)

        def is_field(name: str) -> bool:
            return bool(memory.query(prefix=prefix, filter={"value": {name: {"$ne": None}}}, limit=1))

        found = memory.query(
            vectors[0] if vectors else None,
            prefix=prefix,
            filter={"value": translate(op.filter, is_field)} if op.filter else None,
            limit=op.limit,
            offset=op.offset,
            newest_first=not vectors and self._order == "newest",
            include_unembedded=bool(vectors),
            refresh_ttl=op.refresh_ttl,
        )
        return [SearchItem(*self._parse(item.key), **item.value, score=item.score) for item in found if item.value]

    def _namespaces(self, op: ListNamespacesOp) -> list[tuple[str, ...]]:
        rules = op.match_conditions or ()
        start = next((rule.path for rule in rules if rule.match_type == "prefix"), ())
        prefix = self._key(tuple(takewhile(lambda label: label != "*", start)), "")
        folders = {key[: key.rfind("/") + 1] for key in self._client.memory.keys(prefix, page_size=_KEYS_PER_PAGE)}
        names = (self._parse(folder)[0] for folder in folders)
        wanted = (name for name in names if all(_fits(name, rule) for rule in rules))
        return sorted({name[: op.max_depth] for name in wanted})[op.offset : op.offset + op.limit]

    def _key(self, namespace: tuple[str, ...], key: str) -> str:
        return self._prefix + "/".join(quote(part, safe="") for part in (*namespace, key))

    def _parse(self, key: str) -> tuple[tuple[str, ...], str]:
        *labels, name = map(unquote, key.removeprefix(self._prefix).split("/"))
        return tuple(labels), name


def _changed(change: Callable[[Any], Mapping[str, Any]], there: dict[str, Any] | None) -> dict[str, Any]:
    return _stored(change(there and there["value"]), there)


def _stored(value: Mapping[str, Any], there: dict[str, Any] | None) -> dict[str, Any]:
    now = datetime.now(timezone.utc).isoformat()
    return {"value": to_json(dict(value)), "created_at": there["created_at"] if there else now, "updated_at": now}


def _seconds(minutes: float | None) -> float | None:
    if minutes is not None and not minutes > 0:
        raise ValueError(f"ttl must be a positive number of minutes or None, not {minutes!r}")
    return None if minutes is None else minutes * 60


def _fits(namespace: tuple[str, ...], rule: MatchCondition) -> bool:
    length = len(rule.path)
    part = namespace[:length] if rule.match_type == "prefix" else namespace[max(0, len(namespace) - length) :]
    return len(part) == length and all(wanted in ("*", label) for wanted, label in zip(rule.path, part))
