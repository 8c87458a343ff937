"""Sends three messages to one chat at once, and a fourth afterwards: first without a lock, then with one."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable

import redfence

# An application calls redfence.shared(), so that all of its processes have the same locks.
rf = redfence.local(use_environment=False)

CONCURRENT = 3
QUESTION = "a question from the user"
ANSWER = " earlier answers"

# One entry for each turn that has reached the model, and one for each that has failed.
_arrived: list[None] = []


def scripted_reply(prompt: object) -> str:
    """Counts the earlier answers in a prompt. Like a slow model, it replies only once the turns overlap."""
    _arrived.append(None)
    until = time.monotonic() + 60
    while len(_arrived) < CONCURRENT and not _a_turn_waits():
        if time.monotonic() > until:
            raise TimeoutError("the other turns did not begin")
        time.sleep(0.01)
    # A framework can store a question before its turn ends, so the number of those depends on timing.
    return f"{str(prompt).count(ANSWER)}{ANSWER}"


async def compare(plain: Callable[[str, str], Awaitable[str]], locked: Callable[[str, str], Awaitable[str]]) -> None:
    """Prints how many earlier answers each turn saw, or its error."""
    for chat, answer in (("plain", plain), ("locked", locked)):
        _arrived.clear()
        replies = await asyncio.gather(*(_outcome(answer(chat, QUESTION)) for _ in range(CONCURRENT)))
        following = await _outcome(answer(chat, QUESTION))
        print(f"{chat}: concurrent turns saw {', '.join(sorted(replies))}; the next saw {following}")


async def _outcome(turn: Awaitable[str]) -> str:
    try:
        return (await turn).removesuffix(ANSWER)
    except Exception as error:
        _arrived.append(None)
        return type(error).__name__


def _a_turn_waits() -> bool:
    return bool(rf.transport.call("GET", "/v1/locks/chats%2Flocked").json()["waiters"])
