"""The npm packages of node/package.json, which `scripts/test all` installs."""

import shutil
from pathlib import Path

from harness.programs import CHECKOUT, require

MODULES = CHECKOUT / "target/interop/node-tools/node_modules"


def node_project(folder: Path) -> Path:
    """Copies the programs in node/ to `folder`, where their imports find the packages."""
    require("node")
    require(MODULES / ".bin/tsc")
    shutil.copytree(Path(__file__).with_name("node"), folder, dirs_exist_ok=True)
    (folder / "node_modules").symlink_to(MODULES)
    return folder
