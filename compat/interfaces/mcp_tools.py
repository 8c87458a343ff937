"""The MCP tools: their input schemas, and the fields that a call of each returns.

Not covered: errors that the calls do not provoke.
"""

from collections.abc import Iterator
from typing import Any

import httpx

from .json_shapes import of_request, of_sample
from .mcp_client import McpClient
from .program import TIMEOUT, Program, next_document

OPTIONS = ("--embedded=3", "--store=sqlite:mcp.sqlite")


def observe(program: Program, *options: str) -> Any:
    _add_task_and_budget(program)
    with program.start("mcp", *OPTIONS) as process:
        default = [tool["name"] for tool in McpClient(process).request("tools/list")["tools"]]
    all_tools = ("--tools=tasks,budget", "--project=.", "--files")
    with program.start("mcp", *OPTIONS, *options, "--ttl=1m", *all_tools) as process:
        client = McpClient(process)
        _call_every_tool(client)
        tools = client.request("tools/list")["tools"]
    return {"default": default, "tools": tools, "results": client.results | _with_allowed_path(program, *options)}


def facts(observed: Any) -> Iterator[str]:
    yield from (f"{name} offered by default" for name in observed["default"])
    for tool in observed["tools"]:
        yield from of_request(f"{tool['name']} arguments", tool["inputSchema"], tool["inputSchema"])
    for name, result in observed["results"].items():
        yield from of_sample(name, result)


def _add_task_and_budget(program: Program) -> None:
    """No tool creates these, so they are created over HTTP."""
    with (
        program.start("serve", *OPTIONS, "--listen=127.0.0.1:0", "--json") as server,
        httpx.Client(base_url=next_document(server)["url"], timeout=TIMEOUT, trust_env=False) as http,
    ):
        http.put("/v1/budgets/b", json={"limit": 10}).raise_for_status()
        http.post("/v1/tasks/q", json={"task": "t", "payload": "p"}).raise_for_status()


def _call_every_tool(client: McpClient) -> None:
    lock = client.call("lock_acquire", resource="r", purpose="check", wait_s=30)
    client.call("lock_status", resource="r")
    client.call("lock_list")
    client.call("lock_extend", lock_id=lock["lock_id"])
    client.call("lock_release", lock_id=lock["lock_id"])
    client.call("memory_update", key="k", value="text", expected_version=0)
    client.call("memory_update", key="k", value="conflict", expected_version=0)
    client.call("memory_read", key="k")
    client.call("memory_search", text="text")
    client.call("memory_edit", key="list", append="line")
    client.call("memory_edit", key="list", old="missing", new="line")
    client.call("memory_update", " embedded", key="e", value="{}", expected_version=0, embedding=[1, 0], ttl_s=3600)
    client.call("memory_read", " embedded", key="e")
    client.call("memory_search", " by vector", vector=[1, 0])
    claim = client.call("task_claim", queue="q", claim_s=300)
    client.call("task_complete", queue="q", task="t", number=claim["number"] + 1)
    client.call("task_complete", queue="q", task="t", number=claim["number"])
    _retry_a_task(client)
    client.call("task_add", queue="q", task="unwanted", payload="p")
    client.call("task_cancel", queue="q", task="unwanted")
    _postpone_a_task(client)
    _change_a_file(client)
    client.call("budget_reserve", budget="b", amount=11)
    reserved = client.call("budget_reserve", budget="b", amount=5)
    client.call("budget_settle", budget="b", reservation=reserved["reservation"], amount=5, spent=1)


def _retry_a_task(client: McpClient) -> None:
    client.call("task_add", queue="q", task="once", payload="p", max_attempts=1)
    claim_id = client.call("task_claim", " last attempt", queue="q", claim_s=300)["claim_id"]
    client.call("task_list", queue="q")
    client.call("task_read", claim_id=claim_id)
    client.call("task_extend", claim_id=claim_id)
    client.call("task_give_back", claim_id=claim_id, error="failed")
    client.call("task_list", " dead", queue="q", dead=True)
    client.call("task_retry", queue="q", task="once")
    claim_id = client.call("task_claim", " last attempt", queue="q", claim_s=300)["claim_id"]
    for version in (0, 1):
        results = [{"key": "k", "value": "result", "expected_version": version}]
        client.call("task_complete", " with results", claim_id=claim_id, results=results)


def _postpone_a_task(client: McpClient) -> None:
    client.call("task_add", queue="q", task="limited", payload="p")
    claim_id = client.call("task_claim", " postponed", queue="q", claim_s=300)["claim_id"]
    client.call("task_give_back", " postponed", claim_id=claim_id, error="busy", delay_s=3600, use_attempt=False)
    client.call("task_read", " postponed", queue="q", task="limited")
    client.call("task_read", " completed", queue="q", task="t")
    client.call("task_read", " missing", queue="q", task="missing")


def _with_allowed_path(program: Program, *options: str) -> dict[str, Any]:
    with program.start("mcp", *OPTIONS, *options, "--ttl=1m", "--project=.", "--allow-path=allowed.md") as process:
        client = McpClient(process)
        client.call("file_edit", " allowed", path="allowed.md", append="line")
        client.call("file_read", " not allowed", path="notes.md")
        return client.results


def _change_a_file(client: McpClient) -> None:
    client.call("file_read", " missing", path="notes.md")
    client.call("file_edit", path="notes.md", append="line")
    client.call("file_edit", path="notes.md", old="missing", new="line")
    digest = client.call("file_read", path="notes.md")["digest"]
    for content in ("written", "conflict"):
        client.call("file_write", path="notes.md", content=content, expected_digest=digest)
