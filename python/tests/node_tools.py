"""The npm packages of node/package.json, which `scripts/test all` installs."""

import shutil
from pathlib import Path

from harness.programs import CHECKOUT, require

MODULES = CHECKOUT / "target/interop/node-tools/node_modules"
# The package `typescript` stays at version 5, which openapi-typescript needs.
TSC = MODULES / "typescript-7/bin/tsc"


def node_project(folder: Path) -> Path:
    """Copies the programs in node/ to `folder`, where their imports find the packages."""
    require("node")
    require(TSC)
    shutil.copytree(Path(__file__).with_name("node"), folder, dirs_exist_ok=True)
    (folder / "node_modules").symlink_to(MODULES)
    return folder
