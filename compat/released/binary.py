"""A release's own binary, built from git history."""

import shutil
import subprocess
from pathlib import Path

from . import history


def build(checkout: Path, release: history.Release) -> Path:
    """Builds it once, unoptimized, and keeps only the binary."""
    folder = checkout / "target/released"
    binary, source = folder / f"redfence-{release.commit}", folder / f"source-{release.commit}"
    if not binary.is_file():
        history.extract(checkout, release, source)
        options = ["--locked", "--package=redfence-cli", "--bin=redfence", "--config=profile.dev.debug=false"]
        subprocess.run(["cargo", "build", *options, f"--target-dir={source / 'target'}"], cwd=source, check=True)
        (source / "target/debug/redfence").rename(binary)
        shutil.rmtree(source)
    return binary
