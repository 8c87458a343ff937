"""The npm packages of node/package.json, which scripts/test installs."""

import os
import shutil
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
MODULES = ROOT / "target/interop/node-tools/node_modules"


def node_project(folder: Path) -> Path:
    """Copies the programs in node/ to `folder`, where their imports find the packages."""
    if not (shutil.which("node") and MODULES.exists()):
        report = pytest.fail if os.environ.get("REDFENCE_REQUIRE_LIVE") == "1" else pytest.skip
        report("Node.js or its packages are missing: run scripts/test --install-only")
    shutil.copytree(Path(__file__).with_name("node"), folder, dirs_exist_ok=True)
    (folder / "node_modules").symlink_to(MODULES)
    return folder
