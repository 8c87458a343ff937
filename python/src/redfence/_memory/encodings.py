"""How a memory turns its values into bytes, and back."""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from typing import Any, Generic, TypeVar

from ..errors import NotJSON
from .entries import encoded, refuse_erasure

T = TypeVar("T")


class Encoding(ABC, Generic[T]):
    """The keys serve the messages of errors."""

    @abstractmethod
    def load(self, key: str, content: bytes) -> T: ...

    @abstractmethod
    def dump(self, key: str, value: T) -> bytes: ...

    def plain_filter(self, filter: Any) -> Any:
        """The filter of a search, with its operands as they are stored."""
        return filter

    def check_rewrite(self, key: str, content: bytes) -> None:
        """Raises if an update that changes nothing would lose a part of this content."""

    def check_change(self, key: str, old: T | None, new: bytes) -> None:
        """Raises if the result of an update's function looks like a mistake."""


class BytesEncoding(Encoding[bytes]):
    def load(self, key: str, content: bytes) -> bytes:
        return content

    def dump(self, key: str, value: bytes) -> bytes:
        return bytes(value)


class JSONEncoding(Encoding[Any]):
    def load(self, key: str, content: bytes) -> Any:
        try:
            return json.loads(content)
        except (ValueError, RecursionError) as error:
            # Python also fails on valid JSON with a very long integer, or with very deep nesting.
            message = f"the value of {key!r} is not JSON that Python can parse; read it through memory.raw"
            raise NotJSON(message, content.decode(errors="replace"), getattr(error, "pos", 0)) from error

    def dump(self, key: str, value: Any) -> bytes:
        return encoded(value)

    def check_change(self, key: str, old: Any, new: bytes) -> None:
        refuse_erasure(key, old, new)
