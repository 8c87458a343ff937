"""Keeps the records of `read_versions` by key."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping
from typing import Generic, TypeVar

from .._http.endpoint import Identity
from .read_versions import Rank, Read, Record, latest

T = TypeVar("T")

# A server, and a key of its shared memory.
Key = tuple[Identity, str]


class LatestKeys(Generic[T]):
    """A value for each key. The hits of searches have a limit of their own, so that they evict no read."""

    def __init__(self) -> None:
        self._reads: OrderedDict[Key, T] = OrderedDict()
        self._hits: OrderedDict[Key, T] = OrderedDict()

    def get(self, key: Key) -> T | None:
        return self._reads.get(key) or self._hits.get(key)

    def put(self, key: Key, value: T, is_hit: bool, limit: int | None) -> None:
        """Beyond the limit, it forgets the oldest key of the same kind. A key that was read stays among the reads."""
        values = self._hits if is_hit and key not in self._reads else self._reads
        self._hits.pop(key, None)
        values[key] = value
        values.move_to_end(key)
        if limit is not None and len(values) > limit:
            values.popitem(last=False)

    def replace(self, key: Key, value: T) -> None:
        """Changes the value of a key, if it is remembered."""
        for values in (self._reads, self._hits):
            if key in values:
                values[key] = value

    def forget(self, key: Key) -> None:
        self._reads.pop(key, None)
        self._hits.pop(key, None)


class Reads(LatestKeys[Record]):
    """What was read in one scope, or under one lease."""

    is_bounded = False
    """Whether only the latest keys are remembered, because no maximum hold limits their number."""

    was_outdated = False
    """Whether a write was refused because its key had changed."""

    def __init__(self) -> None:
        super().__init__()
        self.in_doubt: set[Key] = set()
        """The keys with an unanswered read. It can still arrive, and would then replace the store's own record."""

    def versions_in_doubt(self) -> dict[str, int | None]:
        """What a detached lease passes on. For the other keys, its next holder can rely on the store's record."""
        versions = {}
        for key in self.in_doubt.copy():
            read = latest(self.get(key) or Record())
            versions[key[1]] = None if read is None else read.version
        return versions

    def resume(self, server: Identity, versions_in_doubt: Mapping[str, int | None]) -> None:
        """Takes over what a detached lease has passed on."""
        for name, version in versions_in_doubt.items():
            self.in_doubt.add((server, name))
            if version is not None:
                self.put((server, name), Record(helpers=Read(version, Rank.LEASED)), is_hit=False, limit=None)
