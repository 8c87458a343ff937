"""How the items of a store are laid out in shared memory."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime, timezone
from typing import Any
from urllib.parse import quote, unquote

from ._filters import to_json


@dataclass(frozen=True)
class Keys:
    """Converts between the names of items and the keys below `prefix`."""

    prefix: str

    def of(self, namespace: tuple[str, ...], key: str) -> str:
        """The key of an item. With an empty `key`, the prefix of a namespace."""
        return self.prefix + "/".join(quote(part, safe="") for part in (*namespace, key))

    def parse(self, key: str) -> tuple[tuple[str, ...], str]:
        """The inverse of `of`."""
        *labels, name = map(unquote, key.removeprefix(self.prefix).split("/"))
        return tuple(labels), name


def stored(value: Mapping[str, Any], there: dict[str, Any] | None) -> dict[str, Any]:
    """The record that replaces `there`."""
    now = datetime.now(timezone.utc).isoformat()
    return {"value": to_json(dict(value)), "created_at": there["created_at"] if there else now, "updated_at": now}


def seconds(minutes: float | None) -> float | None:
    """Converts a TTL of LangGraph."""
    if minutes is not None and not minutes > 0:
        raise ValueError(f"ttl must be a positive number of minutes or None, not {minutes!r}")
    return None if minutes is None else minutes * 60
