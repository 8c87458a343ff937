"""Recognizes a plain write that a worker's function makes to a key that it has read under its claim.

Such a draft advances the claim's version of the key if the same thread or task has read the key, and the write has
created exactly the next version. No other value can then have been written in between. The scenario
`read-version-draft` checks that rule.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from .._blocks import current_worker

_accepting: set[Drafts] = set()


class Drafts:
    """Who has read which key under one claim. `server` is the URL, because two servers can have different stores."""

    def __init__(self, versions: dict[str, int]) -> None:
        self._versions = versions
        self._reads: set[tuple[object, str, str]] = set()

    @contextmanager
    def accepting(self) -> Iterator[None]:
        """Surrounds a worker's attempt. Under any other claim, a plain write counts as another writer's."""
        _accepting.add(self)
        try:
            yield
        finally:
            _accepting.discard(self)
            self._reads.clear()

    def note_read(self, server: str, key: str) -> None:
        """Records a read under the claim by the calling thread or task."""
        if self in _accepting:
            self._reads.add((current_worker(), server, key))

    def _note_write(self, server: str, key: str, version: int) -> None:
        if (current_worker(), server, key) in self._reads and version == self._versions[key] + 1:
            self._versions[key] = version


def note_plain_write(server: str, key: str, version: int) -> None:
    """Records a write without a lease or an expected version by the calling thread or task."""
    for drafts in _accepting.copy():
        drafts._note_write(server, key, version)
