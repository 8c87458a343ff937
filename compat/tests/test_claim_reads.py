"""A result expects the version that an agent has read under its claim, in an MCP session of a release."""

import shutil
import subprocess

import pytest
from harness.programs import require
from harness.servers import Backend, Node
from interfaces.mcp_client import McpClient
from interfaces.program import PATIENT
from released.marks import since

CLAIM_ID = "1:6:agents/summary"


@pytest.fixture(params=["sqlite", "redis", "postgres"])
def store(request, recorded, stack, tmp_path):
    """The URL of a copy of the release's store."""
    if request.param == "sqlite":
        return f"sqlite:{shutil.copy(recorded / 'store.sqlite', tmp_path)}"
    if request.param == "redis":
        url = Node(stack).url
        with (recorded / "store.aof").open("rb") as log:
            subprocess.run([require("redis-cli"), "-u", url, "--pipe"], stdin=log, check=True)
        return url
    psql = require("psql")
    url = Backend(stack, "postgres").store
    subprocess.run([psql, "--no-psqlrc", "--set=ON_ERROR_STOP=1", f"--file={recorded / 'store.sql'}", url], check=True)
    return url


@since("0.6.0")
def test_a_result_for_a_value_that_has_changed_since_the_read_is_refused(program, store):
    with program.start("mcp", "--embedded=3", f"--store={store}", "--tools=tasks", PATIENT) as server:
        agent = McpClient(server)
        result = {"key": "findings", "value": "summary"}
        refusal = agent.call("task_complete", claim_id=CLAIM_ID, results=[result])
        assert (refusal["code"], refusal["key"]) == ("conflict", "findings")

        read = agent.call("memory_read", key="findings", claim_id=CLAIM_ID)
        assert (read["value"], read["version"]) == ("second", 2)
        agent.call("task_complete", claim_id=CLAIM_ID, results=[result])
        read = agent.call("memory_read", key="findings")
        assert (read["value"], read["version"]) == ("summary", 3)
