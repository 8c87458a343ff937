"""Why a call failed: one exception for each thing that a program can do about it."""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping
from typing import Any

__all__ = [
    "AboveReservation",
    "AlreadyHeld",
    "Busy",
    "Conflict",
    "Exceeded",
    "Fenced",
    "LeaseLost",
    "NoQuorum",
    "NotJSON",
    "RedfenceError",
    "Rejected",
    "Settled",
    "SharingWarning",
    "StaleClaim",
    "Unavailable",
    "Unknown",
    "Unsupported",
    "WrongType",
]


class RedfenceError(Exception):
    """Any failure of a call."""

    _receipt_seconds: float | None = None

    def __init__(self, detail: str, problem: Mapping[str, Any] | None = None) -> None:
        super().__init__(detail)
        self.problem: Mapping[str, Any] = problem or {}
        """What the server said, as in RFC 9457."""


class Busy(RedfenceError):
    """Somebody else holds the lock. Wait, or do something else."""

    @property
    def holder(self) -> str | None:
        """Who holds it, if the holder has said so."""
        return self.problem.get("holder")

    @property
    def seconds_left(self) -> float | None:
        """When it is free at the latest, unless its holder extends it."""
        left = self.problem.get("ms_left")
        return None if left is None else left / 1000


class AlreadyHeld(Busy):
    """The calling thread or task holds the lock itself, or a task that its wait would stop. Waiting does not help."""


class LeaseLost(RedfenceError):
    """The lock is no longer held: another may have it. Stop the work, and do not count its result."""

    def __init__(self, detail: str, problem: Mapping[str, Any] | None = None, *, reason: str = "") -> None:
        super().__init__(detail, problem)
        self.reason: str = reason or self.problem.get("reason", "expired")
        """`expired`, `quorum_gone`, `max_hold`, `not_held`; `forked` in a child of the holder."""


class Fenced(LeaseLost):
    """The store refused a write or read, because a later holder was here or the value has changed.

    `reason` is `changed` if another writer changed the value after it was read under a lock or claim. Earlier writes
    stay. Read again, or use `memory.update`, which retries.
    It is `tokens_behind` if the lock service was rebuilt; see
    `redfence memory reset-tokens`. It is `read_lease` if another holder wrote the key after this reader had read it.
    """


class Conflict(RedfenceError):
    """Another has written since the value was read. Read again, and compute again."""

    @property
    def version(self) -> int:
        """The version that is there now."""
        return int(self.problem.get("version", 0))

    @property
    def value(self) -> bytes | None:
        """The value that is there now; `None` if there is none."""
        value = self.problem.get("value")
        return None if value is None else from_blob(value)


class Unavailable(RedfenceError):
    """The server or its store cannot be reached, and nothing was done. Try again later."""


class NoQuorum(Unavailable):
    """Too few nodes of the lock answer. Somebody has to start them."""


class Unknown(RedfenceError):
    """No answer came: it was done, or not. Writes were already repeated under the same key."""

    @property
    def idempotency_key(self) -> str | None:
        """Repeat the call with this key within 10 minutes, and it is applied at most once in total."""
        return self.problem.get("idempotency_key")


class Exceeded(RedfenceError):
    """The budget has less left than was asked for."""

    @property
    def available(self) -> int:
        """What is left."""
        return int(self.problem.get("available", 0))


class Settled(RedfenceError):
    """The reservation is settled already, perhaps as abandoned."""


class AboveReservation(RedfenceError):
    """More was spent than was reserved, and with `in_full=False` only the reservation is counted."""


class StaleClaim(RedfenceError):
    """Another has claimed the task meanwhile. This work must not count."""


class Rejected(RedfenceError):
    """Wrong arguments, or a missing right: the same call fails again."""


class PermitsMismatch(Rejected):
    """The semaphore is in use with another number of permits."""


class Unsupported(Rejected):
    """The server, its store or the platform lacks this feature, or the server is too old."""


class WrongType(Rejected, ValueError):
    """A value does not fit the type of a typed view, or the type would lose a part of it. Nothing was written."""


class _Misconfigured(Rejected, Unavailable):
    """A proxy or TLS refused the request. Nothing was done, and the same call fails again."""


class NotJSON(json.JSONDecodeError, RedfenceError):
    """The stored value is not JSON. Read it through `memory.raw`."""

    def __init__(self, msg: str, doc: str, pos: int) -> None:
        super().__init__(msg, doc, pos)
        self.problem = {}


class SharingWarning(UserWarning):
    """Other processes see only the locks or only the memory, so updates can be lost; or a name separates nothing."""


_BY_CODE: dict[str, type[RedfenceError]] = {
    "contended": Busy,
    "lost": LeaseLost,
    "fenced": Fenced,
    "conflict": Conflict,
    "no_quorum": NoQuorum,
    "unknown": Unknown,
    "internal": Unknown,
    "too_slow": Unknown,
    "permits_mismatch": PermitsMismatch,
    "unsupported": Unsupported,
    "no_such_call": Unsupported,
    "overloaded": Unavailable,
    "unavailable": Unavailable,
    "stopping": Unavailable,
    "too_many_leases": Unavailable,
    "exceeded": Exceeded,
    "settled": Settled,
    "above_reservation": AboveReservation,
    "stale": StaleClaim,
}


def from_answer(status: int, body: bytes) -> RedfenceError:
    """The exception for a problem that the server describes, or for the status of a proxy."""
    try:
        problem: Any = json.loads(body)
        code, detail = str(problem["code"]), str(problem["detail"])
    except (ValueError, KeyError, TypeError):
        return _from_proxy(status)
    kind = _BY_CODE.get(code, Rejected)
    if kind is Busy and problem.get("holder"):
        detail += f"; its holder is {problem['holder']!r}"
    return kind(detail, problem)


def _is_transient(error: RedfenceError) -> bool:
    """Whether the same request can succeed if it is sent again."""
    return isinstance(error, (Unavailable, Unknown)) and not isinstance(error, Rejected)


def _from_proxy(status: int) -> RedfenceError:
    detail = f"HTTP {status} from a server that is not redfence"
    if status >= 500 or status == 408:
        # A proxy can fail after it has forwarded the request.
        return Unknown(detail)
    if status in (421, 425, 429):
        return Unavailable(detail)
    if status in (414, 431):
        # The server's own HTTP layer sends these too, without a problem document.
        advice = "a key may have 512 bytes, and a lock's name 1,024"
        too_long = f"HTTP {status}: the URL or the headers exceed a size limit of the server or of a proxy; {advice}"
        return _Misconfigured(too_long, {"status": status})
    if status < 400:
        advice = "redirects are not followed, so use the final URL"
    elif status in (401, 403, 407):
        advice = "check the credentials that the proxy requires"
    elif status == 413:
        advice = "the request exceeds a size limit of the proxy"
    else:
        advice = "check the URL and the proxy's configuration"
    return _Misconfigured(f"{detail}; {advice}", {"status": status})


def from_blob(blob: Any) -> bytes:
    """Bytes out of JSON: text, or `{"base64": ".."}`."""
    return blob.encode() if isinstance(blob, str) else base64.b64decode(blob["base64"])


def to_blob(value: bytes) -> Any:
    """Bytes for JSON."""
    try:
        return value.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(value).decode()}
