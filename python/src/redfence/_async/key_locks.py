"""How an update takes the locks of its keys."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from urllib.parse import urlencode

from .._memory.fencing import Leases, each
from ..errors import Busy
from .client_like import AsyncClientLike
from .leases import AsyncLock
from .waiting import sleep

# The bounds of the pause while an update waits for a priority, in seconds.
FIRST_PAUSE = 0.002
MAX_PAUSE = 0.25


def update_lock(
    client: AsyncClientLike, name: str, wait: float | None, leases: Leases | None, query: str = ""
) -> AsyncLock:
    """A lock for an update under these leases."""
    return AsyncLock(client, name, wait=wait, ttl=10, note=None, max_hold=None, leases=each(leases), query=query)


class AsyncPriorityWait:
    """A call waits only for the first priority that it finds on a key, because a series of them would starve it."""

    def __init__(self) -> None:
        self._found: dict[str, str] = {}

    async def then(self, lock: Callable[[str], Awaitable[None]], key: str, left: Callable[[], float]) -> bool:
        """Calls `lock` with the query of its acquisition until no priority refuses it, or no time is `left`."""
        pause = FIRST_PAUSE
        while left() > 0:
            query = {"after_priority": key}
            if key in self._found:
                query["priority_holder"] = self._found[key]
            try:
                await lock(f"?{urlencode(query)}")
                return True
            except Busy as busy:
                if busy.problem.get("reason") != "priority":
                    raise
                self._found.setdefault(key, busy.problem["holder"])
            await sleep(max(0.0, min(pause, left())))
            pause = min(2 * pause, MAX_PAUSE)
        return False
