"""What copying and pickling do to a client."""

from __future__ import annotations

from typing import Any, NoReturn, TypeVar

T = TypeVar("T")


class SharedObject:
    """It has connections and threads, which serve any number of users within one process."""

    def __copy__(self: T) -> T:
        return self

    def __deepcopy__(self: T, memo: dict[int, Any]) -> T:
        return self

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            "a redfence client cannot be pickled; in the other process, call redfence.shared() with the same "
            "arguments, or redfence.Client(url)"
        )
