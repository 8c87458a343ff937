"""A lock as a function decorator."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])


def locking(function: F, blocking: AbstractContextManager[Any], asynchronous: AbstractAsyncContextManager[Any]) -> F:
    """Wraps each call of `function` in the lock that suits its kind."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError("a generator runs after its call has returned; take the lock in a with block inside it")

    def call(*args: Any, **kwargs: Any) -> Any:
        with blocking:
            result = function(*args, **kwargs)
        refuse_deferred(result)
        return result

    async def call_async(*args: Any, **kwargs: Any) -> Any:
        async with asynchronous:
            result = await function(*args, **kwargs)
        refuse_deferred(result)
        return result

    return cast(F, functools.wraps(function)(call_async if inspect.iscoroutinefunction(function) else call))


def refuse_deferred(result: object) -> None:
    """Refuses the result of a locked function if it would do its work only after the release."""
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("the returned coroutine would run without the lock; decorate the async def directly")
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError(
            "the returned generator would run without the lock; return a list, or take the lock in a with block "
            "inside the generator"
        )
