"""The releases in the manual's table, with their files and binaries from git history."""

import fcntl
import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

from harness.programs import CHECKOUT

TABLE = "docs/upgrading.md"


@dataclass(frozen=True)
class Release:
    version: str
    commit: str


def table() -> list[Release]:
    """The rows of the manual's table of releases, oldest first."""
    section = (CHECKOUT / TABLE).read_text(encoding="utf-8").partition("\n## Releases\n")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| (\d+\.\d+\.\d+) \| `([0-9a-f]+)` \|", section, re.MULTILINE)
    if not rows:
        pytest.fail(f"{TABLE} has no table of releases under the heading Releases", pytrace=False)
    return [Release(*row) for row in rows]


def last() -> Release:
    return table()[-1]


def named(version: str) -> Release:
    for release in table():
        if release.version == version:
            return release
    pytest.fail(f"the table of releases in {TABLE} has no row for {version}", pytrace=False)


def since(version: str) -> pytest.MarkDecorator:
    """Runs a test with this release and each later one as `release`."""
    known = table()
    chosen = known[known.index(named(version)) :]
    return pytest.mark.parametrize("release", chosen, ids=[release.version for release in chosen])


def extract(release: Release, folder: Path) -> None:
    """Replaces `folder` with the files of the release."""
    archive = subprocess.run(["git", "archive", f"{release.commit}^{{commit}}"], cwd=CHECKOUT, capture_output=True)
    if archive.returncode != 0:
        pytest.fail(
            f"release {release.version} (commit {release.commit}) is not in the history of {CHECKOUT}. "
            "These tests need a full clone; in a shallow one, run git fetch --unshallow.\n"
            + archive.stderr.decode(errors="replace").strip(),
            pytrace=False,
        )
    if folder.exists():
        shutil.rmtree(folder)
    folder.mkdir(parents=True)
    subprocess.run(["tar", "-x"], cwd=folder, input=archive.stdout, check=True)


def binary(release: Release) -> Path:
    """Builds the release's binary once, unoptimized, and keeps only the binary."""
    folder = CHECKOUT / "target/released"
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / f"redfence-{release.commit}"
    # Parallel tests ask for the same release.
    with path.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not path.is_file():
            source = folder / f"source-{release.commit}"
            extract(release, source)
            options = ["--locked", "--package=redfence-cli", "--bin=redfence", "--config=profile.dev.debug=false"]
            subprocess.run(["cargo", "build", *options, f"--target-dir={source / 'target'}"], cwd=source, check=True)
            (source / "target/debug/redfence").rename(path)
            shutil.rmtree(source)
    return path
