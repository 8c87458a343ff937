"""The encoding of a typed view."""

from __future__ import annotations

from typing import Any, TypeVar, cast

from ..errors import WrongType
from .encodings import Encoding
from .schema import Schema, schema_of_class

T = TypeVar("T")


class TypedEncoding(Encoding[T]):
    """Plain JSON that is validated in both directions."""

    def __init__(self, kind: Any) -> None:
        self._schema = schema_of_class(kind) if isinstance(kind, type) else Schema(kind)

    def load(self, key: str, content: bytes) -> T:
        try:
            return cast(T, self._schema.load(content))
        except ValueError as error:
            raise WrongType(f"the value of {key!r} is not of the type {self._schema.name}: {error}") from error

    def dump(self, key: str, value: T) -> bytes:
        try:
            return self._schema.dump(value)
        except ValueError as error:
            problem = f"{key!r} was not written, because it could not be read back as {self._schema.name}: {error}"
            if value is None:
                problem += "\nThe function of an update must return the new value."
            raise WrongType(problem) from error

    def plain_filter(self, filter: Any) -> Any:
        return self._schema.plain(filter)

    def check_rewrite(self, key: str, content: bytes) -> None:
        try:
            field = self._schema.dropped_field(content)
        except ValueError as error:
            raise WrongType(f"{key!r} was not updated, because {self._schema.name} cannot keep it: {error}") from error
        if field is not None:
            raise WrongType(
                f"{key!r} was not updated, because {self._schema.name} would drop {field}; add it to the type, "
                'or give the model extra="allow". To delete the field, use write'
            )
