"""The versions that a holder has seen, which protect its writes after one of its reads went unanswered.

The store refuses a holder's write if the value has changed since that holder's latest read. An unanswered read can
still arrive, and would then count as the latest. The holder's later writes of that key therefore state its version.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Mapping

from .errors import Conflict, Fenced

# How many keys a lease remembers, besides those with an unanswered read.
_MAX_KEYS = 10_000


class ReadVersions:
    """What one lock's lease has read."""

    def __init__(self, in_doubt: Mapping[str, int | None] | None = None) -> None:
        self._mutex = threading.Lock()
        self._recent: OrderedDict[str, int] = OrderedDict()
        self.in_doubt = dict(in_doubt or {})
        """The keys with an unanswered read, and the latest version that was seen of each."""

    def note_read(self, key: str, version: int) -> None:
        with self._mutex:
            if key in self.in_doubt:
                self.in_doubt[key] = version
                return
            self._recent[key] = version
            self._recent.move_to_end(key)
            if len(self._recent) > _MAX_KEYS:
                self._recent.popitem(last=False)

    def note_write(self, key: str, version: int) -> None:
        """Advances an earlier read to the holder's own write."""
        if key in self._recent or self.required(key) is not None:
            self.note_read(key, version)

    def note_unanswered(self, key: str) -> None:
        with self._mutex:
            self.in_doubt.setdefault(key, self._recent.pop(key, None))

    def required(self, key: str) -> int | None:
        """The version that a write must state, or `None` if the store's record can be trusted."""
        return self.in_doubt.get(key)


def changed(key: str, conflict: Conflict) -> Fenced:
    """The refusal of a stated version, as the store would report it."""
    detail = (
        f"{key!r} has changed since this lease read it, so nothing was written. Acquire the lock again and reread. "
        "To retry automatically, use memory.update(key, change, lock=True)"
    )
    return Fenced(detail, {**conflict.problem, "status": 409, "code": "fenced", "reason": "changed", "detail": detail})
