"""Shared memory: values with versions, which check fencing tokens."""

# Written by make_sync.py from _async: change that.

from __future__ import annotations

import json
import logging
from collections.abc import Iterator, Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from .. import _outcomes
from .._blocks import current_worker
from .._entries import Embedding, Vector, attributes, encoded, vector
from .._fencing import Leases, each, has_lock, under
from ..errors import Conflict, LeaseLost, NotJSON, Rejected, Unavailable, Unknown, from_blob, to_blob
from .transport import Transport, path

if TYPE_CHECKING:
    from .client import Client

T = TypeVar("T")

# No key reaches this version, so a write that expects it changes nothing.
_UNREACHABLE = 2**63 - 1

log = logging.getLogger("redfence")


@dataclass(frozen=True)
class Item(Generic[T]):
    """A value, and how often its key has been written."""

    key: str
    value: T | None
    """`None` if there is no value."""
    version: int
    """What to expect when writing; 0 if there never was a value."""
    score: float | None = field(default=None, compare=False)
    """The cosine similarity to the vector of a query."""
    exists: bool = field(default=True, compare=False, repr=False)
    """Distinguishes a stored `None` from a missing value."""


class Memory(Generic[T]):
    """Values by key. `client.memory` holds JSON values, `client.memory.raw` the same ones as bytes."""

    def __init__(
        self, client: Client, load: Callable[[bytes], T], dump: Callable[[T], bytes]
    ) -> None:
        self._client = client
        self._transport: Transport = client.transport
        self._load = load
        self._dump = dump

    @property
    def raw(self) -> Memory[bytes]:
        """The same values as bytes, as other programs may have written them."""
        return Memory(self._client, bytes, bytes)

    def get(self, key: str, default: T | None = None) -> T | None:
        """The value, or `default` if there is none."""
        item = self.read(key)
        return default if item.value is None else item.value

    def read(self, key: str, *, lease: Leases | None = None, refresh_ttl: bool = False) -> Item[T]:
        """The value and its version.

        Under a lease the memory also notes the fencing token, and keeps earlier holders out from then on. Read so
        before you compute what you will write. Under a claim that has ended, it raises `ClaimLost`. `refresh_ttl`
        restarts the TTL of a value that has one.
        """
        with under(lease) as headers:
            return self._read(key, headers, refresh_ttl)

    def _read(self, key: str, headers: dict[str, str], refresh_ttl: bool = False) -> Item[T]:
        target = f"{path('entries', key)}?refresh_ttl=true" if refresh_ttl else path("memory", key)
        try:
            answer = self._transport.call_again("GET", target, headers=headers)
        except Rejected as error:
            if error.problem.get("code") != "missing":
                raise
            return Item(key, None, int(error.problem["version"]), exists=False)
        if refresh_ttl:
            entry = answer.json()
            return Item(key, self._decode(key, from_blob(entry["value"])), entry["version"])
        version = int(answer.headers["etag"].removeprefix("W/").strip('"'))
        return Item(key, self._decode(key, answer.content), version)

    def _decode(self, key: str, content: bytes) -> T:
        try:
            return self._load(content)
        except (json.JSONDecodeError, UnicodeDecodeError) as error:
            message = f"the value of {key!r} is not JSON; read it through memory.raw"
            raise NotJSON(message, content.decode(errors="replace"), getattr(error, "pos", 0)) from error

    def write(
        self,
        key: str,
        value: T,
        *,
        expected: int | None = None,
        lease: Leases | None = None,
        embedding: Embedding | None = None,
        ttl: float | None = None,
        idempotency_key: str | None = None,
    ) -> int:
        """Writes a value, and returns its version.

        With `expected` only if nobody has written since that version, else `Conflict`. With `lease` only if no later
        holder was here, else `Fenced`. Without both the last write wins. `lease` can also be a claim, which must still be
        the latest of its task, else `ClaimLost`; or a tuple of a lock's lease and a claim.

        `embedding` is one vector or several, for `query`. The value expires after `ttl` seconds. If these are omitted,
        a write with `expected` keeps the current ones, and any other write clears them. `[]` and `math.inf` always
        clear them. Repeating a write with its `idempotency_key` within 10 minutes returns the first result.
        """
        content = self._dump(value)
        if more := attributes(embedding, ttl):
            body = {"value": to_blob(content), **more}
            return self._change("PUT", path("entries", key), expected, lease, idempotency_key, json=body)
        return self._change("PUT", path("memory", key), expected, lease, idempotency_key, content=content)

    def remove(
        self, key: str, *, expected: int | None = None, lease: Leases | None = None, idempotency_key: str | None = None
    ) -> int:
        """Removes a value, under the same conditions. The version goes on counting."""
        return self._change("DELETE", path("memory", key), expected, lease, idempotency_key)

    def _change(
        self, method: str, target: str, expected: int | None, lease: Leases | None, key: str | None, **body: Any
    ) -> int:
        mutation = _outcomes.write(key, expected)
        with under(lease, writing=True) as headers:
            if expected is not None:
                headers["if-match"] = f'"{expected}"'
            answer = self._transport.call_again(method, target, mutation=mutation, headers=headers, **body)
        return int(answer.json()["version"])

    def update(
        self,
        key: str,
        change: Callable[[T | None], T],
        *,
        lock: bool = False,
        wait: float | None = 60,
        lease: Leases | None = None,
        embed: Callable[[T], Embedding] | None = None,
        ttl: float | None = None,
        idempotency_key: str | None = None,
    ) -> T:
        """Computes a new value from the current one and writes it exactly once. Returns it.

        `change` is called again when another has written meanwhile, so it must have no other effect. With `lock`
        others wait instead: for work that is long or dear, such as the call of a model. If you already hold the lock,
        pass its `lease`. `embed` computes the embedding of the new value; without it or `ttl`, the current one is kept.
        With a claim as `lease`, the update is refused once the claim has ended, and `lock` still takes the lock.

        After `Unknown` the update may have been applied. After any other `RedfenceError` this call did not apply it.

        `idempotency_key` makes the call safe to repeat for 10 minutes, from any process. If a write of `key` has used
        it, `change` is not applied again, and the result is the current value, which later writes may have changed or
        removed. Such a call takes the lock if a holder keeps it waiting.
        """

        def attempts(lease: Leases | None) -> T:
            refused = None
            while True:
                item = self._read_for_update(key, lease)
                # Checked after the read, so that `change` never sees its own result.
                if idempotency_key is not None and self._is_used(key, idempotency_key):
                    return cast(T, self.get(key))
                if idempotency_key is not None and not has_lock(lease) and item.version == refused:
                    # The key was reserved. The server refuses the same request from then on, except under a lease.
                    return self._locked(key, wait, lease, attempts)
                value = change(item.value)
                if self._replace(item, value, lease, embed, ttl, idempotency_key):
                    return value
                refused = item.version

        return self._locked(key, wait, lease, attempts) if lock and not has_lock(lease) else attempts(lease)

    def _is_used(self, key: str, idempotency_key: str) -> bool:
        """Whether a write of `key` was applied under this idempotency key. A refusal does not use it up."""
        headers = {"if-match": f'"{_UNREACHABLE}"', "idempotency-key": _outcomes.checked(idempotency_key)}
        try:
            self._transport.call_again("DELETE", path("memory", key), headers=headers)
        except Conflict:
            return False
        except Unknown as error:
            raise Unavailable(str(error), error.problem) from error
        except Rejected as error:
            if not _outcomes.is_reuse(error):
                raise
        return True

    def get_or_fill(
        self,
        key: str,
        fill: Callable[[], T],
        *,
        wait: float | None = 60,
        lease: Leases | None = None,
        embed: Callable[[T], Embedding] | None = None,
        ttl: float | None = None,
    ) -> T:
        """The value; if there is none, what `fill` makes, which then stays there.

        Of all who miss it at the same time one fills, and the others wait for it. See `update` for the options.
        """

        def attempts(lease: Leases | None) -> T:
            # No write follows if the value exists, so this read must not reserve the key.
            item = self.read(key, lease=lease)
            if not item.exists:
                value = fill()
                while not item.exists:
                    if self._replace(item, value, lease, embed, ttl):
                        return value
                    item = self.read(key, lease=lease)
            return cast(T, item.value)

        if has_lock(lease):
            return attempts(lease)
        there = self.read(key, lease=lease)
        return cast(T, there.value) if there.exists else self._locked(key, wait, lease, attempts)

    def _read_for_update(self, key: str, lease: Leases | None) -> Item[T]:
        """Under a lock, this makes optimistic writers wait for the write that follows."""
        with under(lease) as headers:
            return self._read(key, {**headers, "redfence-reserve": "true"} if has_lock(lease) else headers)

    def _replace(
        self,
        item: Item[T],
        value: T,
        lease: Leases | None,
        embed: Callable[[T], Any] | None,
        ttl: float | None,
        idempotency_key: str | None = None,
    ) -> bool:
        embedding = None if embed is None else embed(value)
        options: dict[str, Any] = {"embedding": embedding, "ttl": ttl, "idempotency_key": idempotency_key}
        try:
            self.write(item.key, value, expected=item.version, lease=lease, **options)
        except (Conflict, Rejected) as error:
            if isinstance(error, Conflict) or _outcomes.is_reuse(error):
                return False
            raise
        return True

    def _locked(
        self, key: str, wait: float | None, claim: Leases | None, work: Callable[[Leases], T]
    ) -> T:
        # Lock names with this prefix are reserved.
        key = f"memory:{key}" if key.startswith("redfence:") else key
        for held in self._transport.heartbeats.get().tenures.copy():
            if held.resource == key and held.in_generator is False and held.worker() is current_worker():
                raise Rejected(f"the caller already holds the lock on {key!r} and would wait for itself; pass lease=")
        results: list[T] = []
        try:
            with self._client.lock(key, wait=wait) as lease:
                result = work((lease, *each(claim)))
                results.append(result)
        except LeaseLost:
            # A write that the store accepted counts, even if the lock was lost afterwards.
            if not results:
                raise
        return results[0]

    def query(
        self,
        near: Vector | None = None,
        *,
        prefix: str = "",
        filter: Mapping[str, Any] | None = None,
        text: str | None = None,
        limit: int = 10,
        offset: int = 0,
        newest_first: bool = False,
        include_unembedded: bool = False,
        refresh_ttl: bool = False,
    ) -> list[Item[T]]:
        """The values whose embeddings are nearest to `near`, best first; without it, by key or `newest_first`.

        `prefix`, `text` and `filter` restrict the candidates, for example `{"kind": "fact", "year": {"$gte": 2020}}`.
        `include_unembedded` appends values without an embedding. `refresh_ttl` restarts the TTL of the results.
        Raises `Unsupported` if the store has no vector search. Values that are not JSON are skipped.
        """
        if limit < 0 or offset < 0:
            raise Rejected("limit and offset must not be negative")
        options = {
            "prefix": prefix,
            "filter": filter,
            "text": text,
            "newest_first": newest_first,
            "include_unembedded": include_unembedded,
            "refresh_ttl": refresh_ttl,
        }
        body: dict[str, Any] = {name: value for name, value in options.items() if value}
        if near is not None:
            body["vector"] = vector(near)
        items: dict[str, Item[T]] = {}
        while len(items) < limit:
            body.update(offset=offset, limit=min(limit - len(items), 1000))
            answer = self._transport.call_again("POST", path("search"), json=body)
            page = answer.json()
            items.update((item.key, item) for item in self._items(page))
            offset += len(page["items"])
            if not page["more"]:
                break
        return list(items.values())

    def keys(self, prefix: str = "", *, after: str | None = None, page_size: int = 1000) -> Iterator[str]:
        """The keys that have a value and begin with `prefix`, in order. Pages are fetched as they are needed."""
        params = {"prefix": prefix, "limit": page_size}
        if after is not None:
            params["after"] = after
        while True:
            answer = self._transport.call_again("GET", path("keys"), params=params)
            page = answer.json()
            for key in page["keys"]:
                yield key
            if page.get("next") is None:
                return
            params["after"] = page["next"]

    def _items(self, page: Mapping[str, Any]) -> list[Item[T]]:
        items: list[Item[T]] = []
        for entry in page["items"]:
            try:
                value = self._decode(entry["key"], from_blob(entry["value"]))
            except NotJSON as error:
                log.warning("a search result was skipped: %s", error.msg)
            else:
                items.append(Item(entry["key"], value, entry["version"], entry.get("score")))
        return items

    def search(self, text: str = "", *, prefix: str = "") -> Iterator[Item[T]]:
        """The values below `prefix` that contain this text, or whose key does, in the order of their keys."""
        params = {"text": text, "prefix": prefix}
        while True:
            found = self._transport.call_again("GET", path("memory"), params=params).json()
            for item in self._items(found):
                yield item
            if "next" not in found:
                return
            params["after"] = found["next"]


def json_memory(client: Client) -> Memory[Any]:
    """Values as JSON."""
    return Memory(client, json.loads, encoded)
