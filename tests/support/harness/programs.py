"""Finds the programs that the tests run."""

import os
import shutil
from pathlib import Path
from typing import NoReturn

import pytest

CHECKOUT = Path(__file__).resolve().parents[3]
BINARY = Path(os.environ.get("REDFENCE_BIN") or CHECKOUT / "target/debug/redfence").resolve()

# The variables that name a program to use instead of the one on the path.
OVERRIDES = {"chromium": "REDFENCE_CHROMIUM", "etcd": "REDFENCE_ETCD_SERVER", "redis-server": "REDFENCE_REDIS_SERVER"}


def require(program: str | Path, *other_names: str) -> str:
    """The path of an installed program. The test is skipped without it, as by `missing`."""
    override = os.environ.get(OVERRIDES.get(str(program), ""))
    names = [override] if override else [str(program), *other_names]
    # Debian keeps servers in a folder that is only on root's path.
    path = os.pathsep.join([*os.get_exec_path(), "/usr/sbin"])
    for name in names:
        if found := shutil.which(name, path=path):
            return os.path.abspath(found)
    missing(f"{names[0]} is not installed")


def missing(reason: str) -> NoReturn:
    """Skips the test, or fails it with REDFENCE_REQUIRE_LIVE=1."""
    if os.environ.get("REDFENCE_REQUIRE_LIVE") == "1":
        pytest.fail(reason, pytrace=False)
    pytest.skip(reason)


def built(name: str) -> Path:
    """The path of a program of this workspace."""
    path = CHECKOUT / "target/debug" / name
    if not path.exists():
        pytest.fail(f"{path} does not exist: run scripts/test all, which builds it", pytrace=False)
    return path
