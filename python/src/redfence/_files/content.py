"""The forms in which a function receives and returns a file's content."""

from __future__ import annotations

from typing import Any, Literal

from .._memory.entries import refuse_erasure
from ..errors import Rejected
from . import json_layout, text_format

Format = Literal["text", "json", "bytes"]

TYPES: dict[Format, tuple[type[Any], ...]] = {"text": (str,), "json": (object,), "bytes": (bytes, bytearray)}


def decode(path: str, content: bytes | None, format: Format) -> Any:
    """`None` for a missing file, and for a blank one in JSON."""
    if content is None or format == "bytes":
        return content
    try:
        text, _ = text_format.decode(content)
        if format == "text":
            return text
        return json_layout.parse(text) if text.strip(json_layout.WHITESPACE) else None
    except ValueError as error:
        raise Rejected(f"{path}: {error}") from None


def encode(path: str, new: Any, old: bytes | None, format: Format) -> bytes:
    """Follows the conventions of the `old` content."""
    if new is None:
        raise TypeError("the function returned None; it must return the file's new content")
    if not isinstance(new, TYPES[format]):
        hint = "; pass format='json'" if isinstance(new, (list, dict)) else ""
        raise TypeError(f"with format={format!r}, the function cannot return a {type(new).__name__}{hint}")
    if format == "bytes":
        return bytes(new)
    try:
        text, old_format = text_format.decode(old or b"")
        if format == "text":
            return old_format.encode(new)
        rewritten = json_layout.rewrite(text, new)
        refuse_erasure(path, decode(path, old, format), rewritten.encode(errors="replace"), 'format="text"')
        return old_format.encode(rewritten)
    except ValueError as error:
        raise Rejected(f"{path}: {error}") from None
