"""The versions that were read under a lease, which its writes state.

The rule is that of `memory::read_version` in the protocol crate.
"""

from __future__ import annotations

import threading
import weakref
from collections import OrderedDict
from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Any, NamedTuple

from .blocks import current_worker

# How many keys are remembered where no maximum hold limits them.
_MAX_KEYS = 100_000


class Rank(IntEnum):
    """How deliberate a read was."""

    HIT = 1
    PLAIN = 2
    LEASED = 3


@dataclass(slots=True, eq=False)
class Read:
    """One read, which all leases that cover it share."""

    version: int
    """Later writes advance it."""
    reader: weakref.ref[Any]
    """The thread or task."""
    is_refused: bool = False


class Entry(NamedTuple):
    """A read, and its rank for one lease."""

    read: Read
    rank: Rank

    def outranks(self, rank: Rank) -> bool:
        return self.rank > rank and not self.read.is_refused


def new_read(version: int) -> Read:
    """A read by the calling thread or task."""
    return Read(version, weakref.ref(current_worker()))


class ReadVersions:
    """What was read under one lease, or under those of one scope."""

    def __init__(self, in_doubt: Mapping[str, int | None] | None = None) -> None:
        """`in_doubt` is the result of `versions_in_doubt` in the process that has detached the lease."""
        self._mutex = threading.Lock()
        self._entries: OrderedDict[str, Entry] = OrderedDict()
        self.in_doubt = set(in_doubt or ())
        """The keys with an unanswered read. It can still arrive, and would then replace the store's own record."""
        self.is_bounded = False
        """Whether only the latest keys are remembered."""
        self.was_outdated = False
        """Whether a write was refused because its key had changed."""
        for key, version in (in_doubt or {}).items():
            if version is not None:
                self.note(key, Entry(new_read(version), Rank.LEASED))

    def get(self, key: str) -> Entry | None:
        return self._entries.get(key)

    def note(self, key: str, entry: Entry) -> None:
        """Takes a read, unless the remembered one outranks it."""
        with self._mutex:
            known = self._entries.get(key)
            if known is None or not known.outranks(entry.rank):
                self._entries[key] = entry
            self._entries.move_to_end(key)
            if self.is_bounded and len(self._entries) > _MAX_KEYS:
                self._entries.popitem(last=False)

    def forget(self, key: str) -> None:
        with self._mutex:
            self._entries.pop(key, None)

    def versions_in_doubt(self) -> dict[str, int | None]:
        """For the other keys, another process can rely on the store's record."""
        entries = {key: self.get(key) for key in self.in_doubt.copy()}
        return {key: None if entry is None else entry.read.version for key, entry in entries.items()}
