"""Refuses the arguments that other lock libraries take, before anything is acquired."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Any, TypeVar, cast

from ..errors import Rejected

F = TypeVar("F", bound=Callable[..., Any])

_OUR_WAY = (
    "rf.lock(name, wait=, ttl=) and rf.acquire take the seconds to wait for the lock as wait, with None for no limit; "
    "ttl is how long it outlasts a crash, and it is renewed while you hold it. Instead of blocking=False, call "
    "try_acquire, which returns None if the lock is held"
)

_ADVICE = {
    "timeout": "redis-py's timeout is ttl, and that of threading or filelock is wait. ",
    "blocking_timeout": "it is called wait. ",
    "auto_release_time": "it is called ttl. ",
}


def explains_arguments(method: F) -> F:
    """Replaces Python's error for a surplus argument of an acquisition with one that says what to pass."""
    signature = inspect.signature(method)
    names = frozenset(signature.parameters)
    positions = sum(parameter.kind is parameter.POSITIONAL_OR_KEYWORD for parameter in signature.parameters.values())

    @functools.wraps(method)
    def call(*args: Any, **kwargs: Any) -> Any:
        if len(args) > positions:
            raise TypeError(f"{method.__name__}() takes its options only by name. {_OUR_WAY}")
        if not names.issuperset(kwargs):
            name = min(kwargs.keys() - names)
            raise TypeError(f"{method.__name__}() has no argument {name!r}; {_ADVICE.get(name, '')}{_OUR_WAY}")
        return method(*args, **kwargs)

    return cast(F, call)


def check_name(name: object) -> None:
    """Refuses the name of a lock that is not a string."""
    if not isinstance(name, str):
        raise TypeError(
            f"the name of a lock must be a str, not a {type(name).__name__}; convert it, as in f'orders/{{id}}', "
            "or for a file with os.path.realpath"
        )


def check_wait(seconds: float | None, argument: str = "wait") -> None:
    """Refuses a negative wait, which means no limit to other libraries, and NaN."""
    if seconds is not None and not seconds >= 0:
        raise Rejected(f"{argument} must be a number of seconds, 0 to try once, or None for no limit, not {seconds!r}")
