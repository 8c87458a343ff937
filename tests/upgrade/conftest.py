import shutil
import subprocess

import pytest
from harness.programs import BINARY, CHECKOUT, require
from harness.servers import Backend, Node
from program import Program


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    """Has a new folder whenever a worker returns to a module, whose fixtures then need empty stores again."""
    return Program(BINARY, tmp_path_factory.mktemp("home"))


@pytest.fixture
def recorded(release):
    """The folder with the data that a release wrote."""
    return CHECKOUT / "tests/upgrade/fixtures" / release.commit


@pytest.fixture(params=["sqlite", "redis", "postgres"])
def store(request, program, recorded, stack, tmp_path):
    """The URL of a copy of the release's store, without its unfinished import."""
    url = copy_of_store(request.param, recorded, stack, tmp_path)
    program.run("memory", "abandon-import", f"--store={url}")
    return url


def copy_of_store(kind, recorded, stack, tmp_path):
    if kind == "sqlite":
        return f"sqlite:{shutil.copy(recorded / 'store.sqlite', tmp_path)}"
    if kind == "redis":
        url = Node(stack).url
        with (recorded / "store.aof").open("rb") as log:
            subprocess.run([require("redis-cli"), "-u", url, "--pipe"], stdin=log, check=True)
        return url
    psql = require("psql")
    url = Backend(stack, "postgres").store
    subprocess.run([psql, "--no-psqlrc", "--set=ON_ERROR_STOP=1", f"--file={recorded / 'store.sql'}", url], check=True)
    return url
