"""A result expects the version that an agent has read under its claim, in an MCP session of a release."""

from harness.releases import since
from mcp_client import McpClient
from program import PATIENT

CLAIM_ID = "1:6:agents/summary"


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
