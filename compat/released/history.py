"""The releases, and their source from git history."""

import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from .results import SetupError

TABLE = "docs/upgrading.md"


@dataclass(frozen=True)
class Release:
    version: str
    commit: str


def releases(checkout: Path) -> list[Release]:
    """The rows of the manual's table of releases, oldest first."""
    section = (checkout / TABLE).read_text(encoding="utf-8").partition("\n## Releases\n")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| (\d+\.\d+\.\d+) \| `([0-9a-f]+)` \|", section, re.MULTILINE)
    if not rows:
        raise SetupError(f"{TABLE} has no table of releases under the heading Releases")
    return [Release(*row) for row in rows]


def release(checkout: Path, version: str) -> Release:
    for each in releases(checkout):
        if each.version == version:
            return each
    raise SetupError(f"the table of releases in {TABLE} has no row for {version}")


def extract(checkout: Path, release: Release, folder: Path) -> None:
    """Replaces `folder` with the files of the release."""
    archive = subprocess.run(["git", "archive", f"{release.commit}^{{commit}}"], cwd=checkout, capture_output=True)
    if archive.returncode != 0:
        raise SetupError(
            f"release {release.version} (commit {release.commit}) is not in the history of {checkout}. "
            "These tests need a full clone; in a shallow one, run git fetch --unshallow.\n"
            + archive.stderr.decode(errors="replace").strip()
        )
    if folder.exists():
        shutil.rmtree(folder)
    folder.mkdir(parents=True)
    subprocess.run(["tar", "-x"], cwd=folder, input=archive.stdout, check=True)
