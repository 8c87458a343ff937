"""A result expects the version that an agent has read under its claim, in an MCP session of a release."""

import httpx
from harness.releases import since
from program import PATIENT, TIMEOUT, next_document


@since("0.6.0")
def test_a_result_for_a_value_that_has_changed_since_the_read_is_refused(program, store):
    # Over HTTP, only the stored read refuses it. MCP would also refuse a result without a read.
    with (
        program.start("serve", "--embedded=3", f"--store={store}", "--listen=127.0.0.1:0", "--json", PATIENT) as server,
        httpx.Client(base_url=next_document(server)["url"], timeout=TIMEOUT, trust_env=False) as http,
    ):
        result = {"key": "findings", "value": "summary"}
        completion = {"task": "summary", "number": 1, "results": [result]}
        refusal = http.post("/v1/tasks/agents/results", json=completion).json()
        assert (refusal["code"], refusal["key"]) == ("conflict", "findings")

        assert http.get("/v1/memory/findings").text == "second"
        result["expected_version"] = 2
        http.post("/v1/tasks/agents/results", json=completion).raise_for_status()
        assert http.get("/v1/memory/findings").text == "summary"
