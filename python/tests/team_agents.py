"""The Python agents of test_large_team.py. Each line of input names an agent to start, and its end stops them.

An agent prints its events as JSON. It is `ready` once. Each turn begins with `asking`, and if it has `claimed` a task,
ends with `completed`, `gave back` or `refused`. `lost` reports a loss that the agent was told of meanwhile.
A result's key includes the claim's number, so that a second result cannot overwrite the first.
"""

import asyncio
import json
import os
import sys
import threading
import traceback
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener
from uuid import uuid4

import redfence

SETTINGS = json.loads(sys.argv[1])
HTTP = build_opener(ProxyHandler({}))


def plain_agent(agent):
    tasks = redfence.shared(directory=SETTINGS["data"]).tasks("jobs")
    report(agent, "ready", pid=os.getpid())
    while True:
        report(agent, "asking")
        if not (claim := tasks.claim(agent, SETTINGS["claim"], wait=5, respect_backoff=True)):
            continue
        task, number = claim.task, claim.number
        report(agent, "claimed", task=task, number=number)
        try:
            with claim:
                answer = ask_model(agent, task, number)
                if not claim.held:
                    report(agent, "lost", why=claim.lost_reason)
                claim.complete({f"results/{task}/{number}": answer})
            outcome = "completed"
        except HTTPError:
            outcome = "gave back"
        except redfence.StaleClaim:
            outcome = "refused"
        report(agent, outcome, task=task, number=number)


async def mcp_agent(agent):
    async def call(tool, **fields):
        while True:
            answer = (await client.call_tool(tool, {"agent": agent, **fields})).structured_content
            for loss in answer.get("claims_lost", []):
                report(agent, "lost", why=loss["lost"])
            if "code" not in answer or (answer["code"] == "stale" and "claim_id" in fields):
                return answer
            report(agent, "repeated", why={"tool": tool, **answer})
            await asyncio.sleep(0.25)

    pid = Path(SETTINGS["data"]).with_name(f"{agent}.pid")
    arguments = ["-c", 'echo $$ > "$0"; exec "$@"', str(pid), *SETTINGS["mcp"]]
    async with Client(stdio_client(StdioServerParameters(command="sh", args=arguments, env={**os.environ}))) as client:
        report(agent, "ready", pid=int(pid.read_text()))
        while True:
            report(agent, "asking")
            claim = await call("task_claim", queue="jobs", wait_s=30)
            if claim["task"] is None:
                continue
            task, number = claim["task"], claim["number"]
            report(agent, "claimed", task=task, number=number)
            ending = {"claim_id": claim["claim_id"], "idempotency_key": str(uuid4())}
            try:
                answer = await asyncio.to_thread(ask_model, agent, task, number)
                results = [{"key": f"results/{task}/{number}", "value": answer, "json": True}]
                outcome, ended = "completed", await call("task_complete", results=results, **ending)
            except HTTPError:
                outcome, ended = "gave back", await call("task_give_back", **ending)
            report(agent, "refused" if "code" in ended else outcome, task=task, number=number)


def ask_model(agent, task, number):
    with HTTP.open(f"{SETTINGS['model']}/{agent}/{task}/{number}") as response:
        return response.read().decode()


def report(agent, event, **fields):
    """One short write, so that the lines of threads do not mix."""
    os.write(1, json.dumps({"agent": agent, "event": event, **fields}).encode() + b"\n")


def work(agent):
    try:
        asyncio.run(mcp_agent(agent)) if USES_MCP else plain_agent(agent)
    except Exception:
        report(agent, "crashed", why=traceback.format_exc()[-2000:])


# The SDK is slow to import, and each plain agent is a process.
if USES_MCP := SETTINGS["kind"] != "python":
    from mcp import StdioServerParameters
    from mcp.client import Client
    from mcp.client.stdio import stdio_client

for line in sys.stdin:
    threading.Thread(target=work, args=[line.strip()]).start()
os._exit(0)
