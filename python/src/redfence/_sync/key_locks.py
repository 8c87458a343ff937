"""How an update takes the locks of its keys, and whom it lets finish first."""

# Written by make_sync.py from _async: change that.

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from .._leases.fencing import Leases, each, lock_name
from ..errors import Busy, Conflict, RedfenceError
from .client_like import ClientLike
from .leases import InternalLock, Lock
from .transport import path
from .values import Values
from .waiting import sleep

# The bounds of the pause while an update waits for a priority, in seconds.
FIRST_PAUSE = 0.002
MAX_PAUSE = 0.25

# The query with which an acquisition yields to a key's priority.
Priority = Mapping[str, str]


def update_lock(
    client: ClientLike,
    name: str,
    wait: float | None,
    leases: Leases | None,
    priority: Priority | None = None,
    read: str | None = None,
    inherits: bool = False,
) -> Lock:
    """A lock for an update under these leases. Its acquisition can also `read` and reserve a key.

    If it `inherits`, it accepts the lease and the value of the previous update of that key.
    """
    return InternalLock(
        client, name, wait=wait, ttl=10, leases=each(leases), priority=priority, read=read, inherits=inherits
    )


class PriorityWait:
    """A call waits only for the first priority that it finds on a key, because a series of them would starve it."""

    def __init__(self) -> None:
        self._found: dict[str, str] = {}

    def then(self, lock: Callable[[Priority], None], key: str, left: Callable[[], float]) -> bool:
        """Calls `lock` with the query of its acquisition until no priority refuses it, or no time is `left`."""
        pause = FIRST_PAUSE
        while left() > 0:
            query = {"after_priority": key}
            if key in self._found:
                query["priority_holder"] = self._found[key]
            try:
                lock(query)
                return True
            except Busy as busy:
                if busy.problem.get("reason") != "priority":
                    raise
                self._found.setdefault(key, busy.problem["holder"])
            sleep(max(0.0, min(pause, left())))
            pause = min(2 * pause, MAX_PAUSE)
        return False


class ReservationWait:
    """A holder of another lock than its key's is in no wait list, and a write under a lease would overtake it.

    A call waits only for the reservations that it finds first, each until its key is written or freed.
    """

    def __init__(self, values: Values[Any], keys: Sequence[str]) -> None:
        self._values = values
        self._keys = keys
        self._found: dict[str, int] | None = None

    def goes_on(self) -> bool:
        """Whether one of them remains. False after a failure, which the next request will meet too."""
        try:
            found = self._unlocked_keys() if self._found is None else self._found
            self._found = {key: version for key, version in found.items() if self._is_reserved(key, version)}
        except RedfenceError:
            return False
        return bool(self._found)

    def _unlocked_keys(self) -> dict[str, int]:
        versions = {}
        for key in self._keys:
            lock = self._values._transport.call("GET", path("locks", lock_name(key)))
            if lock.json()["state"] == "free":
                item = self._values._read(key, {}, None)
                versions[key] = item.version
        return versions

    def _is_reserved(self, key: str, version: int) -> bool:
        """Whether the key is reserved, and still has that version."""
        body = {"expected": {key: version}}
        headers = {"redfence-wait-ms": "0"}
        try:
            self._values._transport.call("POST", path("transactions"), json=body, headers=headers)
        except Conflict as conflict:
            return conflict.problem.get("reason") == "reserved"
        return False
