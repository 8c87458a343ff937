"""A release's own binary, built from git history."""

import fcntl
import shutil
import subprocess
from pathlib import Path

from . import history


def build(checkout: Path, release: history.Release) -> Path:
    """Builds it once, unoptimized, and keeps only the binary."""
    folder = checkout / "target/released"
    folder.mkdir(parents=True, exist_ok=True)
    binary = folder / f"redfence-{release.commit}"
    # Parallel tests ask for the same release.
    with binary.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not binary.is_file():
            source = folder / f"source-{release.commit}"
            history.extract(checkout, release, source)
            options = ["--locked", "--package=redfence-cli", "--bin=redfence", "--config=profile.dev.debug=false"]
            subprocess.run(["cargo", "build", *options, f"--target-dir={source / 'target'}"], cwd=source, check=True)
            (source / "target/debug/redfence").rename(binary)
            shutil.rmtree(source)
    return binary
