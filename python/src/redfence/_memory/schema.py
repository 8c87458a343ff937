"""Converts between one type and JSON with pydantic, and finds what a conversion would lose."""

from __future__ import annotations

import codecs
import dataclasses
import json
import sys
from collections.abc import Iterator
from functools import lru_cache
from typing import Any

from ..errors import Unsupported

# What pydantic writes in place of a `SecretStr`.
_MASK = b'"**********"'

# The names that lead to a member of a document.
Field = tuple[str, ...]


class Schema:
    """Its methods raise `ValueError` for a value that does not fit the type."""

    def __init__(self, kind: Any) -> None:
        try:
            import pydantic
        except ModuleNotFoundError as error:
            raise Unsupported("typed values need pydantic 2.12 or later; run pip install pydantic") from error
        self.name: str = kind.__name__ if isinstance(kind, type) else str(kind)
        self._adapter: pydantic.TypeAdapter[Any] = pydantic.TypeAdapter(kind)
        self._invalid = pydantic.ValidationError

    def load(self, content: bytes) -> Any:
        return self._adapter.validate_json(content.removeprefix(codecs.BOM_UTF8))

    def dump(self, value: Any) -> bytes:
        """Refuses a value that `load` would not return."""
        value = self._adapter.validate_python(value)
        content = self._serialize(value)
        loaded = self.load(content)
        if loaded == value:
            return content
        # Some differences lose nothing, such as a tuple that has become a list.
        if _MASK in content:
            raise ValueError("a secret would be stored as asterisks; exclude that field, or give it a serializer")
        for field in _missing_fields(self._every_field(value), self._every_field(loaded)):
            raise ValueError(f"{_described(field)} would be lost, as a NaN or a field of a subclass is")
        rewritten = self._serialize(loaded)
        if rewritten == content:
            return content
        for field in self._unknown_fields(content):
            raise ValueError(f"the type writes {_described(field)} under a name that it does not read")
        if self.load(rewritten) != loaded:
            raise ValueError("a validator changes the value again at each read")
        return content

    def dropped_field(self, content: bytes) -> str | None:
        """Describes a field of a stored document that the type would not write back."""
        value = self.load(content)
        rewritten = self._serialize(value)
        if rewritten == content:
            return None
        # This includes the computed fields, which can be computed again.
        kept = self._adapter.dump_python(value, mode="json", by_alias=True)
        missing = list(_missing_fields(json.loads(content), kept))
        if not missing:
            return None
        # A field that the type has read under an alias is missing too, but is written under its other name.
        names = {field[-1] for field in missing if field}
        for field in self._unknown_fields(content):
            if names.intersection(field):
                return _described(field)
        if self.load(rewritten) != value:
            return _described(missing[0])
        return None

    def plain(self, value: Any) -> Any:
        """Any value that pydantic can serialize, as the dicts and lists of its JSON."""
        from pydantic_core import to_jsonable_python

        return to_jsonable_python(value)

    def _serialize(self, value: Any) -> bytes:
        return self._adapter.dump_json(value, by_alias=True, round_trip=True, warnings="error")

    def _every_field(self, value: Any) -> Any:
        """The value as dicts and lists, with the fields that subclasses have added."""
        return self._adapter.dump_python(value, round_trip=True, serialize_as_any=True, warnings=False)

    def _unknown_fields(self, content: bytes) -> Iterator[Field]:
        """The members of a document that are not null, and that no class of the type declares."""
        try:
            self._adapter.validate_json(content.removeprefix(codecs.BOM_UTF8), extra="forbid")
        except self._invalid as error:
            for problem in error.errors(include_url=False):
                is_unknown = problem["type"] in ("extra_forbidden", "unexpected_keyword_argument")
                if is_unknown and problem["input"] is not None:
                    yield tuple(part for part in problem["loc"] if isinstance(part, str))


@lru_cache(maxsize=256)
def schema_of_class(kind: type) -> Schema:
    """Building a schema takes far longer than using it."""
    return Schema(kind)


def is_model(value: object) -> bool:
    """Whether this is an instance of a dataclass or of a pydantic model. It does not import pydantic."""
    if dataclasses.is_dataclass(value):
        return not isinstance(value, type)
    pydantic = sys.modules.get("pydantic")
    return pydantic is not None and isinstance(value, pydantic.BaseModel)


def _missing_fields(given: Any, kept: Any, field: Field = ()) -> Iterator[Field]:
    """The parts of `given` that are not null, but are null or absent in `kept`."""
    if given is not None and kept is None:
        yield field
    elif isinstance(given, dict) and isinstance(kept, dict):
        members = {str(name): member for name, member in kept.items()}
        for name, member in given.items():
            yield from _missing_fields(member, members.get(str(name)), (*field, str(name)))
    elif isinstance(given, (list, tuple)) and isinstance(kept, (list, tuple)):
        for element, kept_element in zip(given, kept, strict=False):
            yield from _missing_fields(element, kept_element, field)


def _described(field: Field) -> str:
    return f"the field {'.'.join(field)!r}" if field else "the value"
