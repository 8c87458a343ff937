"""Records the syncs of the servers that a test starts, on Linux, and undoes what they have not synced."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest

from harness.programs import require

LOG = "node.aof"
STORE = "memory.sqlite-wal"
PAGE = 4096


class Sync(NamedTuple):
    path: Path
    length: int

    @property
    def name(self) -> str:
        return self.path.name


class Syncs:
    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        library = folder / "syncs.so"
        subprocess.run([require("cc"), "-shared", "-fPIC", "-o", library, Path(__file__).with_suffix(".c")], check=True)
        self._folder = folder
        self._record = folder / "syncs"
        self._record.touch()
        monkeypatch.setenv("LD_PRELOAD", str(library))
        monkeypatch.setenv("REDFENCE_SYNCS", str(self._record))

    def _all(self) -> list[Sync]:
        lines = [line.split(" ", 1) for line in self._record.read_text().splitlines()]
        return [Sync(Path(path), int(length)) for length, path in lines]

    @contextmanager
    def during(self) -> Iterator[list[Sync]]:
        """After the block, the list has its syncs."""
        earlier = len(self._all())
        syncs: list[Sync] = []
        yield syncs
        syncs.extend(self._all()[earlier:])

    def fail_next(self) -> None:
        self._record.with_suffix(".fail").touch()

    def copy_as_after_kill(self, directory: Path) -> Path:
        """Copies the data of an idle server to a new directory."""
        copy = Path(tempfile.mkdtemp(dir=self._folder))
        for name in (LOG, STORE, "memory.sqlite"):
            shutil.copy(directory / name, copy)
        return copy

    def copy_as_after_power_cut(self, directory: Path) -> Path:
        """Likewise, with each file cut to its length at its last sync.

        That is right while the files have only grown: before a compaction, and before SQLite's first checkpoint.
        """
        lengths = {sync.path: sync.length for sync in self._all()}
        copy = self.copy_as_after_kill(directory)
        for file in copy.iterdir():
            os.truncate(file, lengths[directory.resolve() / file.name])
        return copy
