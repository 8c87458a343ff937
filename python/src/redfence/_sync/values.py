"""The requests that read and write one value."""

# Written by make_sync.py from _async: change that.

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from .._http import outcomes
from .._memory.coverage import Coverage
from .._memory.entries import Embedding, attributes
from .._memory.fencing import Leases, under
from ..errors import Conflict, LeaseLost, NotJSON, Rejected, from_blob, to_blob
from .client_like import ClientLike
from .transport import Transport, TurnHeaders, path

T = TypeVar("T")

# No key reaches this version, so a write that expects it changes nothing.
UNREACHABLE = 2**63 - 1


@dataclass(frozen=True)
class VersionedValue(Generic[T]):
    """The reply to a read."""

    value: T | None
    version: int
    exists: bool = True


class Values(Generic[T]):
    """The values of one client, in one encoding."""

    def __init__(
        self, client: ClientLike, load: Callable[[bytes], T], dump: Callable[[T], bytes], is_enclosed: bool = True
    ) -> None:
        self._client = client
        self._transport: Transport = client.transport
        self._load = load
        self._dump = dump
        self._server = client.transport.endpoint.identity if is_enclosed else None

    def _coverage(self, leases: Leases | None) -> Coverage:
        return Coverage(self._server, leases)

    def _read(
        self,
        key: str,
        headers: dict[str, str],
        leases: Leases | None,
        refresh_ttl: bool = False,
        is_plain: bool = False,
    ) -> VersionedValue[T]:
        """It is remembered if it is sent under a lease of the program, or `is_plain`."""
        target = f"{path('entries', key)}?refresh_ttl=true" if refresh_ttl else path("memory", key)
        coverage = self._coverage(leases)
        is_remembered = is_plain or (coverage.names_lease and "redfence-lease" in headers)

        def unanswered() -> None:
            if is_remembered:
                coverage.note_unanswered(key)

        def note(version: int) -> None:
            if is_remembered:
                coverage.note_read(key, version)

        try:
            answer = self._transport.call_again(
                "GET", target, headers=headers, leases=leases, unanswered=unanswered
            )
        except Rejected as error:
            if error.problem.get("code") != "missing":
                raise
            version = int(error.problem["version"])
            note(version)
            return VersionedValue(None, version, exists=False)
        if refresh_ttl:
            entry = answer.json()
            content = from_blob(entry["value"])
            version = entry["version"]
        else:
            content = answer.content
            version = int(answer.headers["etag"].removeprefix("W/").strip('"'))
        note(version)
        return VersionedValue(self._decode(key, content), version)

    def _decode(self, key: str, content: bytes) -> T:
        try:
            return self._load(content)
        except (ValueError, RecursionError) as error:
            # Python also fails on valid JSON with a very long integer, or with very deep nesting.
            message = f"the value of {key!r} is not JSON that Python can parse; read it through memory.raw"
            raise NotJSON(message, content.decode(errors="replace"), getattr(error, "pos", 0)) from error

    def _request(
        self, key: str, value: T, embedding: Embedding | None, ttl: float | None
    ) -> tuple[str, dict[str, Any]]:
        content = self._dump(value)
        if more := attributes(embedding, ttl):
            return path("entries", key), {"json": {"value": to_blob(content), **more}}
        return path("memory", key), {"content": content}

    def _change(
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
        mutation = outcomes.write(idempotency_key, expected)
        coverage = self._coverage(lease)

        def send(headers: dict[str, str], leases: Leases | None) -> int:
            answer = self._transport.call_again(
                method, target, mutation=mutation, leases=leases, headers=headers, in_turn=in_turn, **body
            )
            return int(answer.json()["version"])

        if expected is not None:
            with under(lease, writing=True) as headers:
                version = send({**headers, "if-match": f'"{expected}"'}, lease)
            coverage.note_write(key, version, expected if coverage.names_lease else None)
            return version
        self._check_locks(coverage, key, idempotency_key)
        carried = coverage.carried(key)
        read_version = coverage.read_version(key)
        stated = coverage.stated_version(key)
        with under(carried, writing=True, enclosing=coverage.enclosing_leases()) as headers:
            if stated is not None:
                headers["redfence-read-version"] = str(stated)
            try:
                version = send(headers, carried + coverage.watched())
            except Conflict as conflict:
                raise coverage.refusal(key, conflict) from None
        coverage.note_write(key, version, read_version)
        return version

    def _check_locks(self, coverage: Coverage, key: str, idempotency_key: str | None) -> None:
        try:
            coverage.check_locks(f"{key!r} was not written")
        except LeaseLost:
            # The repetition of an applied write is no new one, and only learns its result.
            if idempotency_key is None or not self._is_used(key, idempotency_key, None):
                raise

    def _is_used(self, key: str, idempotency_key: str, leases: Leases | None) -> bool:
        """Whether a write of the key was applied under this idempotency key. A refusal does not use it up."""
        headers = {"if-match": f'"{UNREACHABLE}"', "idempotency-key": outcomes.checked(idempotency_key)}
        target = path("memory", key)
        try:
            self._transport.call_again("DELETE", target, headers=headers, leases=leases, read_only=True)
        except Conflict:
            return False
        except Rejected as error:
            if not outcomes.is_reuse(error):
                raise
        return True
