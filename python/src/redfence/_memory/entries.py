"""Encodes a value, and the embeddings and the expiry that accompany it."""

from __future__ import annotations

import functools
import json
import logging
import math
import re
from collections import Counter
from collections.abc import Iterable
from typing import Any, SupportsFloat

from .._leases.grant import milliseconds
from ..errors import Rejected, WrongType
from .schema import is_model, schema_of_class

Vector = Iterable[SupportsFloat]
Embedding = Vector | Iterable[Vector]
"""One vector, or several. NumPy arrays are accepted."""

# What a key that was not a string has become.
_NUMBER_AS_KEY = re.compile(r'"(?:-?\d[\d.e+-]*|true|false|null)": ')


def _plain(value: Any) -> Any:
    """A model as dicts and lists."""
    name = type(value).__name__
    if not is_model(value):
        raise TypeError(
            f"Object of type {name} is not JSON serializable; convert it, or store it in a pydantic model or "
            "through memory.of(...)"
        )
    try:
        return json.loads(schema_of_class(value.__class__).dump(value))
    except ValueError as error:
        raise WrongType(f"this {name} could not be read back from JSON: {error}") from error


_to_json = json.JSONEncoder(default=_plain).encode


def encoded(value: Any) -> bytes:
    """A value as JSON. It can be, or contain, a pydantic model or a dataclass.

    Python writes NaN and infinity as words that JSON lacks, so filters miss an object that contains one.
    They match only objects, so other values need no warning.
    """
    text = _to_json(value)
    if isinstance(value, dict) and ("NaN" in text or "Infinity" in text):
        json.loads(text, parse_constant=_warn_once)
    if isinstance(value, (dict, list, tuple)) and _NUMBER_AS_KEY.search(text):
        json.loads(text, object_pairs_hook=_check_keys)
    return text.encode()


def _check_keys(pairs: list[tuple[str, Any]]) -> None:
    if len(dict(pairs)) < len(pairs):
        [(repeated, _)] = Counter(key for key, _ in pairs).most_common(1)
        raise Rejected(
            f"a dict has the key {repeated!r} twice, and a read would keep only the last: JSON turns every key into "
            "a string, so use str keys"
        )


@functools.cache
def _warn_once(constant: str) -> None:
    # Not `warnings`, which a program may have turned into errors.
    logging.getLogger("redfence").warning(
        "a stored value contains %s, which is not JSON, so filters cannot match any of its fields; "
        "replace it with None or a string",
        constant,
    )


class Erasure(TypeError):
    """The function of an update has returned what looks like a mistake."""


def refuse_erasure(subject: str, old: object, new: bytes, remedy: str = "write or remove") -> None:
    """Refuses the JSON of a function that has probably changed its argument, and returned something else."""
    start = new.lstrip()[:1]
    is_null = start == b"n" and new.strip() == b"null"
    if is_null and old is not None:
        result = "None, which would replace the value with null"
    elif isinstance(old, list) and start != b"[":
        result = "no list, which would replace the whole list"
    elif isinstance(old, dict) and start != b"{":
        result = "no dict, which would replace the whole dict"
    else:
        return
    raise Erasure(
        f"the function that updates {subject!r} returned {result}; return the new value, as in "
        f"`lambda items: [*items, item]`, or use {remedy}"
    )


def vector(numbers: Any) -> list[float]:
    """A vector as JSON."""
    numbers = _listed(numbers)
    try:
        finite = all(map(math.isfinite, numbers))
    except (TypeError, OverflowError):
        raise Rejected("an embedding must be a flat sequence of numbers") from None
    if not finite:
        raise Rejected("an embedding must not contain NaN or infinity")
    return list(map(float, numbers))


def vectors(embedding: Embedding) -> list[list[float]]:
    """One vector or several, as a list of them in JSON."""
    rows = _listed(embedding)
    is_single = rows and not isinstance(rows[0], Iterable)
    return [vector(row) for row in ([rows] if is_single else rows)]


def attributes(embedding: Embedding | None, ttl: float | None) -> dict[str, Any]:
    """The optional fields of a write."""
    fields: dict[str, Any] = {}
    if embedding is not None:
        fields["embeddings"] = vectors(embedding)
    if ttl is not None:
        fields["ttl_ms"] = None if ttl == math.inf else milliseconds("ttl", ttl)
        if fields["ttl_ms"] == 0:
            raise Rejected("ttl must be at least 0.001 seconds, or math.inf for a value that never expires")
    return fields


def _listed(numbers: Any) -> list[Any]:
    if isinstance(numbers, (str, bytes, dict)) or not isinstance(numbers, Iterable):
        raise Rejected(f"an embedding must be a sequence of numbers, not {type(numbers).__name__}")
    return list(numbers.tolist() if hasattr(numbers, "tolist") else numbers)
