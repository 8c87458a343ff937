"""The requests that read and write one value."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from .. import _outcomes
from .._entries import Embedding, attributes
from .._leases.read_versions import changed
from .._memory.fencing import Leases, claims, read_versions, under
from ..errors import Conflict, NotJSON, Rejected, from_blob, to_blob
from .client_like import AsyncClientLike
from .transport import AsyncTransport, TurnHeaders, path

T = TypeVar("T")


@dataclass(frozen=True)
class VersionedValue(Generic[T]):
    """The reply to a read."""

    value: T | None
    version: int
    exists: bool = True


class AsyncValues(Generic[T]):
    """The values of one client, in one encoding."""

    def __init__(self, client: AsyncClientLike, load: Callable[[bytes], T], dump: Callable[[T], bytes]) -> None:
        self._client = client
        self._transport: AsyncTransport = client.transport
        self._load = load
        self._dump = dump

    async def _read(
        self, key: str, headers: dict[str, str], leases: Leases | None, refresh_ttl: bool = False
    ) -> VersionedValue[T]:
        target = f"{path('entries', key)}?refresh_ttl=true" if refresh_ttl else path("memory", key)
        sent_under = leases if "redfence-lease" in headers else None

        def unanswered() -> None:
            read_versions(sent_under).lock.note_unanswered(key)

        try:
            answer = await self._transport.call_again(
                "GET", target, headers=headers, leases=leases, unanswered=unanswered
            )
        except Rejected as error:
            if error.problem.get("code") != "missing":
                raise
            version = int(error.problem["version"])
            self._note_read(key, version, sent_under)
            return VersionedValue(None, version, exists=False)
        if refresh_ttl:
            entry = answer.json()
            content = from_blob(entry["value"])
            version = entry["version"]
        else:
            content = answer.content
            version = int(answer.headers["etag"].removeprefix("W/").strip('"'))
        self._note_read(key, version, sent_under)
        return VersionedValue(self._decode(key, content), version)

    def _note_read(self, key: str, version: int, leases: Leases | None) -> None:
        if leases is None:
            return
        read_versions(leases).note_read(key, version)
        for claim in claims(leases)[:1]:
            claim._drafts.note_read(self._transport.endpoint.label, key)

    def _decode(self, key: str, content: bytes) -> T:
        try:
            return self._load(content)
        except (json.JSONDecodeError, UnicodeDecodeError) as error:
            message = f"the value of {key!r} is not JSON; read it through memory.raw"
            raise NotJSON(message, content.decode(errors="replace"), getattr(error, "pos", 0)) from error

    def _request(
        self, key: str, value: T, embedding: Embedding | None, ttl: float | None
    ) -> tuple[str, dict[str, Any]]:
        content = self._dump(value)
        if more := attributes(embedding, ttl):
            return path("entries", key), {"json": {"value": to_blob(content), **more}}
        return path("memory", key), {"content": content}

    async def _change(
        self,
        method: str,
        key: str,
        target: str,
        expected: int | None,
        lease: Leases | None,
        idempotency_key: str | None,
        in_turn: TurnHeaders | None = None,
        **body: Any,
    ) -> int:
        mutation = _outcomes.write(idempotency_key, expected)
        seen = read_versions(lease)
        read_version = seen.required(key) if expected is None else None
        with under(lease, writing=True) as headers:
            if expected is not None:
                headers["if-match"] = f'"{expected}"'
            if read_version is not None:
                headers["redfence-read-version"] = str(read_version)
            try:
                answer = await self._transport.call_again(
                    method, target, mutation=mutation, leases=lease, headers=headers, in_turn=in_turn, **body
                )
            except Conflict as conflict:
                if read_version is None:
                    raise
                raise changed(key, conflict) from None
        version = int(answer.json()["version"])
        seen.note_write(key, version)
        return version
