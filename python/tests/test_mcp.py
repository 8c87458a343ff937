"""The tools for models, with the official client of the Model Context Protocol. Skipped where it is not installed."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import anyio
import httpx
import pytest
from support import LIMIT, eventually, waiters

import redfence
from redfence._runtime.deadline import now
from redfence.server import binary

from mcp import StdioServerParameters
from mcp.client import Client
from mcp.client.stdio import stdio_client
from mcp.client.streamable_http import streamable_http_client
from mcp.shared._httpx_utils import create_mcp_http_client

pytestmark = pytest.mark.anyio

Start = Callable[..., AbstractAsyncContextManager[Client]]


@pytest.fixture
def over_http(nodes: str, tmp_path: Path) -> Iterator[Start]:
    """The same tools under /mcp of one server that all clients share."""
    servers: dict[tuple[str, ...], tuple[subprocess.Popen[str], str]] = {}

    def url(args: tuple[str, ...]) -> str:
        if args not in servers:
            store = f"sqlite:{tmp_path}/memory"
            command = [binary(), "serve", "--nodes", nodes, "--listen", "127.0.0.1:0", "--store", store, *args]
            server = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
            assert server.stdout is not None
            servers[args] = server, server.stdout.readline().strip()
        return f"{servers[args][1]}/mcp"

    @asynccontextmanager
    async def connected(*args: str) -> AsyncIterator[Client]:
        async with Client(url(args)) as client:
            yield client

    connected.metrics = lambda: httpx.get(url(()).replace("/mcp", "/metrics"), timeout=LIMIT, trust_env=False).text
    yield connected
    for server, _ in servers.values():
        server.terminate()
        server.communicate()


@pytest.fixture(params=["start", "over_http"])
def either(request: pytest.FixtureRequest) -> Start:
    """Both ways to the tools."""
    start: Start = request.getfixturevalue(request.param)
    return start


@pytest.fixture
def start(nodes: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Start:
    """Starts a server of its own for each client, as clients do. They share nodes and memory."""
    # By default, the client signals a server that takes 2 s to exit.
    monkeypatch.setattr("mcp.client.stdio.PROCESS_TERMINATION_TIMEOUT", 60)
    settings = {"REDFENCE_CONFIG": os.environ["REDFENCE_CONFIG"]}

    @asynccontextmanager
    async def started(*args: str) -> AsyncIterator[Client]:
        command = ["mcp", "--nodes", nodes, "--store", f"sqlite:{tmp_path}/memory", *args]
        with (tmp_path / "messages").open("a") as messages:
            server = stdio_client(StdioServerParameters(command=binary(), args=command, env=settings), errlog=messages)
            async with Client(server) as client:
                yield client

    return started


async def call(client: Client, tool: str, **arguments: Any) -> dict[str, Any]:
    """What a tool did."""
    result = await client.call_tool(tool, arguments)
    assert not result.is_error, result
    assert isinstance(result.structured_content, dict)
    return result.structured_content


async def refused(client: Client, tool: str, **arguments: Any) -> dict[str, Any]:
    """Why a tool did nothing."""
    result = await client.call_tool(tool, arguments)
    assert result.is_error and isinstance(result.structured_content, dict), result
    assert result.structured_content["hint"]
    return result.structured_content


async def test_the_tools_are_listed_with_what_they_are_for(either: Start) -> None:
    async with either() as client:
        tools = {tool.name: tool for tool in (await client.list_tools()).tools}
        memory = {"memory_read", "memory_edit", "memory_update", "memory_search"}
        assert set(tools) == {"lock_acquire", "lock_release", "lock_extend", "lock_status", "lock_list"} | memory
        for tool in tools.values():
            assert tool.description and len(tool.description) < 300
            assert all("description" in field for field in tool.input_schema["properties"].values()), tool
        assert "release it as soon as" in (client.instructions or "")
    async with either("--tools", "tasks,budget") as client:
        more = {tool.name for tool in (await client.list_tools()).tools} - set(tools)
        tasks = {"task_add", "task_claim", "task_extend", "task_complete", "task_give_back", "task_list"}
        assert more == tasks | {"task_read", "task_retry", "task_cancel", "budget_reserve", "budget_settle"}


async def test_two_models_do_not_work_on_one_thing(either: Start, key: str) -> None:
    async with either() as one, either() as other:
        held = await call(one, "lock_acquire", resource=key, purpose="rewrite the summary")
        assert "token" not in str(held)
        assert held["locks_held"] == [{"lock_id": held["lock_id"], "resource": key, "purpose": "rewrite the summary"}]
        busy = await refused(other, "lock_acquire", resource=key, purpose="the same")
        assert busy["code"] == "busy" and busy["retry_after_s"] > 0 and busy["locks_held"] == []
        assert busy["holder"] == "rewrite the summary"
        again = await refused(one, "lock_acquire", resource=key, purpose="rewrite the summary")
        assert again["code"] == "already_held"
        assert (await call(other, "lock_status", resource=key))["state"] == "held"

        written = {"key": key, "value": "one", "expected_version": 0, "lock_id": held["lock_id"]}
        version = (await call(one, "memory_update", **written))["version"]
        conflict = await refused(other, "memory_update", key=key, value="other", expected_version=0)
        assert (conflict["code"], conflict["value"], conflict["version"]) == ("conflict", "one", version)
        assert (await call(other, "memory_search", text="ON"))["items"][0]["key"] == key

        messages: list[str | None] = []
        told = anyio.Event()

        async def waited(progress: float, total: float | None, message: str | None) -> None:
            messages.append(message)
            told.set()

        async with anyio.create_task_group() as tasks:
            wish = {"resource": key, "purpose": "the same", "wait_s": 30}

            async def wait() -> None:
                result = await other.call_tool("lock_acquire", wish, progress_callback=waited)
                assert not result.is_error, result

            tasks.start_soon(wait)
            await told.wait()
            await call(one, "lock_release", lock_id=held["lock_id"])
        assert set(messages) == {f"waiting for {key}"}
        assert (await refused(one, "memory_update", **written))["code"] == "lock_lost"


@pytest.mark.parametrize("purposes", [("fix", "test", "document"), ("edit", "edit", "edit")])
async def test_subagents_on_one_connection_take_turns(start: Start, key: str, purposes: tuple[str, ...]) -> None:
    steps: list[str] = []

    async def subagent(purpose: str) -> None:
        held = await call(client, "lock_acquire", resource=key, purpose=purpose, wait_s=30)
        steps.append("enter")
        assert (await call(client, "lock_status", resource=key, lock_id=held["lock_id"]))["yours"] is True
        steps.append("leave")
        await call(client, "lock_release", lock_id=held["lock_id"])

    async with start() as client, anyio.create_task_group() as tasks:
        for purpose in purposes:
            tasks.start_soon(subagent, purpose)
    assert steps == ["enter", "leave"] * 3


async def test_a_hold_lasts_while_it_is_extended(start: Start, rf: redfence.Client, key: str) -> None:
    async with start("--max-hold", "3s") as client:
        held = await call(client, "lock_acquire", resource=key, purpose="long work", agent="a")
        until = now() + 3.5
        while now() < until:
            assert (await call(client, "lock_extend", lock_id=held["lock_id"]))["released_by_itself_after_s"] == 3
            await anyio.sleep(0.2)
        with pytest.raises(redfence.Busy):
            rf.acquire(key, wait=0)
        rf.acquire(key, wait=LIMIT).release()
        assert (await call(client, "lock_status", resource=key, agent="b"))["locks_held"] == []
        late = await refused(client, "lock_extend", lock_id=held["lock_id"], agent="a")
        assert late["code"] == "lock_lost" and "hold" in late["locks_held"][0]["lost"]


@pytest.fixture
def beside(nodes: str, tmp_path: Path) -> Iterator[redfence.Client]:
    """A Python client with the memory of `start` and `over_http`."""
    server = redfence.Server(nodes=nodes, store=f"sqlite:{tmp_path}/memory")
    with redfence.Client(server.url) as client:
        yield client
    server.stop()


async def test_python_reads_what_a_model_wrote_as_json(start: Start, beside: redfence.Client) -> None:
    values = {'a "note"': 'a "note"', "": "", '"quoted"': "quoted", "NaN": "NaN", '{"n": 1}': {"n": 1}}
    async with start() as client:
        version = 0
        for text, value in values.items():
            written = await call(client, "memory_update", key="k", value=text, expected_version=version, json=True)
            version = written["version"]
            assert beside.memory.get("k") == value
        await call(client, "memory_update", key="plain", value="a note", expected_version=0)
    assert beside.memory.raw.get("plain") == b"a note"


async def test_a_call_that_is_cancelled_takes_no_lock(either: Start, rf: redfence.Client, key: str) -> None:
    async with either() as one, either() as other:
        held = await call(one, "lock_acquire", resource=key, purpose="long work")
        with anyio.CancelScope() as scope:

            async def cancel(*progress: Any) -> None:
                if waiters(rf, key):
                    scope.cancel()

            wish = {"resource": key, "purpose": "impatient", "wait_s": 30}
            await other.call_tool("lock_acquire", wish, progress_callback=cancel)
        assert scope.cancelled_caught
        # The SDK sends the cancellation in the background, and a grant that precedes it stays.
        with anyio.fail_after(20):
            while waiters(rf, key):
                await anyio.sleep(0.05)
        await call(one, "lock_release", lock_id=held["lock_id"])
        await call(one, "lock_acquire", resource=key, purpose="again", wait_s=30)


async def test_locks_end_with_their_client_or_their_time(start: Start, rf: redfence.Client, key: str) -> None:
    async with start("--ttl", "300s") as client:
        await call(client, "lock_acquire", resource=key, purpose="forgotten")
        await call(client, "lock_status", resource=key)
    with rf.lock(key):
        pass
    async with start("--max-hold", "1s") as client:
        held = await call(client, "lock_acquire", resource=key, purpose="forgotten", wait_s=30)
        with rf.lock(key, wait=LIMIT):
            pass
        # It is told once.
        assert (await refused(client, "lock_release", lock_id=held["lock_id"]))["code"] == "lock_lost"


async def test_the_locks_of_a_client_of_a_shared_server_end_with_it(
    over_http: Start, rf: redfence.Client, key: str
) -> None:
    async with over_http() as one:
        await call(one, "lock_acquire", resource=key, purpose="mine")
        async with over_http() as third:
            await call(third, "lock_acquire", resource=f"{key}/third", purpose="forgotten")
            await call(third, "lock_status", resource=key)
        with rf.lock(f"{key}/third", wait=LIMIT):
            pass
        # It was released, and did not merely expire.
        eventually(lambda: re.search(r'hold_duration_seconds_count\{.*end="released".*\} 1\n', over_http.metrics()))
        assert (await call(one, "lock_status", resource=key))["yours"] is True


async def test_a_model_may_do_what_the_token_of_its_client_allows(nodes: str, tmp_path: Path) -> None:
    tokens = tmp_path / "tokens.json"
    tokens.write_text('[{"name": "reader", "token": "0123456789abcdef", "prefix": "notes/", "rights": ["read"]}]')
    command = [binary(), "serve", "--nodes", nodes, "--store=in-process", "--listen=127.0.0.1:0", f"--tokens={tokens}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None
        url = f"{server.stdout.readline().strip()}/mcp"
        headers = {"Authorization": "Bearer 0123456789abcdef"}
        async with (
            create_mcp_http_client(headers=headers) as http,
            Client(streamable_http_client(url, http_client=http)) as client,
        ):
            assert (await call(client, "memory_read", key="notes/a"))["value"] is None
            for tool, arguments in (
                ("memory_read", {"key": "secrets/a"}),
                ("memory_search", {"text": "a"}),
                ("memory_update", {"key": "notes/a", "value": "x", "expected_version": 0}),
                ("lock_acquire", {"resource": "notes/a", "purpose": "write"}),
            ):
                assert (await refused(client, tool, **arguments))["code"] == "forbidden", tool
        with pytest.raises(Exception):  # noqa: B017 - whatever the client makes of status 401
            async with Client(url):
                pass
        server.terminate()


async def test_a_server_that_stops_leaves_the_locks_of_models_to_their_time(
    nodes: str, rf: redfence.Client, key: str
) -> None:
    command = [binary(), "serve", "--nodes", nodes, "--listen", "127.0.0.1:0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None
        with suppress(Exception):  # the client finds its server gone
            async with Client(f"{server.stdout.readline().strip()}/mcp") as client:
                asked = now()
                await call(client, "lock_acquire", resource=key, purpose="still at work")
                server.terminate()
                server.wait()
        server.kill()
        try:
            rf.acquire(key, wait=0).release()
            left = 0.0
        except redfence.Busy as busy:
            left = busy.seconds_left
        assert left <= 10 and now() + left > asked + 9, "the lock does not end with its TTL of 10 s"


async def test_tasks_and_budgets(either: Start, key: str) -> None:
    async with either("--tools", "tasks,budget") as client:
        assert (await call(client, "task_claim", queue="q", claim_s=60))["task"] is None
        assert (await refused(client, "task_complete", queue="q", task="t", number=1))["code"] == "stale"
        assert (await refused(client, "budget_reserve", budget="b", amount=5))["code"] == "rejected"


async def test_a_claim_is_renewed_while_its_hold_is_extended(start: Start, beside: redfence.Client) -> None:
    tasks = beside.tasks("q")
    async with start("--tools", "tasks", "--max-hold", "3s") as client:
        await call(client, "task_add", queue="q", task="t")
        claim = await call(client, "task_claim", queue="q", claim_s=2, renew=True)
        own = {"queue": "q", "task": "t", "number": claim["number"]}
        until = now() + 3.5
        while now() < until:
            assert await call(client, "task_extend", **own) == {"renewed_for_s": 3, "locks_held": []}
            assert tasks.claim("other") is None
            await anyio.sleep(0.2)
        assert eventually(lambda: tasks.claim("other")).number == 2
        late = await refused(client, "memory_update", key="k", value="1", expected_version=0, claim_id=claim["claim_id"])
        assert late["code"] == "stale"
        assert [(lost["claim_id"], lost["lost"]) for lost in late["claims_lost"]] == [(claim["claim_id"], "max hold")]
        assert (await refused(client, "task_extend", **own))["code"] == "stale"


async def test_only_renewed_claims_end_with_their_client(either: Start, beside: redfence.Client) -> None:
    async with either("--tools", "tasks") as client:
        for task, renew in (("fixed", False), ("renewed", True)):
            await call(client, "task_add", queue="q", task=task)
            assert (await call(client, "task_claim", queue="q", claim_s=3600, renew=renew))["task"] == task
    assert eventually(lambda: beside.tasks("q").claim("other")).task == "renewed"
    assert beside.tasks("q").claim("other") is None


async def test_the_next_one_is_in_when_a_server_is_killed(nodes: str, rf: redfence.Client, key: str) -> None:
    command = [binary(), "mcp", "--nodes", nodes, "--ttl", "2s"]
    server = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
    assert server.stdin is not None and server.stdout is not None
    hello = '{"protocolVersion":"2025-11-25","capabilities":{},"clientInfo":{"name":"test","version":"1"}}'
    wish = f'{{"name":"lock_acquire","arguments":{{"resource":"{key}","purpose":"killed","wait_s":30}}}}'
    asked = now()
    for line in (
        f'{{"jsonrpc":"2.0","id":1,"method":"initialize","params":{hello}}}',
        '{"jsonrpc":"2.0","method":"notifications/initialized"}',
        f'{{"jsonrpc":"2.0","id":2,"method":"tools/call","params":{wish}}}',
    ):
        server.stdin.write(line.encode() + b"\n")
        server.stdin.flush()
    assert b"2025-11-25" in server.stdout.readline()
    assert b"lock_id" in server.stdout.readline()
    os.kill(server.pid, signal.SIGKILL)
    server.communicate()
    with rf.lock(key, wait=LIMIT):
        assert now() - asked > 1.9, "the lock was freed before its TTL"


async def test_a_broken_lock_is_lost_at_once(start: Start, nodes: str, rf: redfence.Client, key: str) -> None:
    async with start("--ttl", "5m") as client:

        async def broken() -> str:
            held = await call(client, "lock_acquire", resource=key, purpose="edit")
            subprocess.run([binary(), "break", key, "--nodes", nodes, "--yes", "--reason=test"], check=True, timeout=LIMIT)
            return str(held["lock_id"])

        for named in (True, False):
            lock_id = await broken()
            with rf.lock(key, wait=LIMIT):
                status = await call(client, "lock_status", resource=key, lock_id=lock_id if named else None)
                assert not status["yours"] and status["locks_held"][0]["lost"]
        for tool, more in {
            "lock_extend": {},
            "memory_read": {"key": key},
            "memory_update": {"key": key, "value": "stale", "expected_version": 0},
        }.items():
            assert (await refused(client, tool, lock_id=await broken(), **more))["code"] == "lock_lost"
        assert (await call(client, "memory_read", key=key))["version"] == 0


async def test_a_session_leaves_a_claim_that_another_has_resumed(start: Start) -> None:
    own = {"queue": "q", "task": "t", "number": 1}
    async with start("--tools", "tasks") as new:
        async with start("--tools", "tasks") as old:
            await call(old, "task_add", queue="q", task="t")
            await call(old, "task_claim", queue="q")
            await call(new, "task_extend", **own)
        await call(new, "task_complete", **own)


async def test_wrong_arguments_are_named(either: Start, key: str) -> None:
    write = {"key": key, "value": "1", "expected_version": 0}
    async with either("--tools", "tasks,budget") as client:
        for tool, name, problem, arguments in [
            ("task_add", "delay", "delay_s", {"queue": "q", "task": "t", "delay": 60}),
            ("task_give_back", "delay", "delay_s", {"queue": "q", "task": "t", "number": 1, "delay": 60}),
            ("lock_list", "prefx", "prefix", {"prefx": "a"}),
            *(("memory_update", name, "claim_id", {**write, name: "x"}) for name in ("claimId", "claim", "cliam_id")),
            *(("memory_update", name, "lock_id", {**write, name: "x"}) for name in ("lock-id", "lok_id", "lease")),
            ("task_add", "task", "empty", {"queue": "q", "task": ""}),
            ("task_add", "payload", "a string", {"queue": "q", "task": "t", "payload": {"a": 1}}),
            ("task_add", "max_attempts", "from 1", {"queue": "q", "task": "t", "max_attempts": 0}),
            ("task_complete", "number", "whole number", {"queue": "q", "task": "t", "number": "1"}),
            ("budget_reserve", "amount", "whole number", {"budget": "b", "amount": 1.5, "idempotency_key": None}),
            ("memory_update", "embedding", "number", {**write, "embedding": ["a"]}),
            ("lock_acquire", "purpose", "required", {"resource": key}),
            ("task_claim", "lease", "is unknown", {"queue": "q", "lease": 60}),
            ("lock_acquire", "wait", "is unknown", {"resource": key, "purpose": "p", "wait": 5}),
            ("budget_reserve", "unit", "is unknown", {"budget": "b", "amount": 1, "unit": "t"}),
            ("memory_update", "user_id", "is unknown", {**write, "user_id": 1}),
        ]:
            refusal = await refused(client, tool, **arguments)
            assert (refusal["code"], refusal["argument"]) == ("rejected", name) and problem in refusal["hint"], refusal


async def test_a_misspelt_result_leaves_the_task_claimed(start: Start, beside: redfence.Client) -> None:
    beside.tasks("q").add("t")
    result = {"key": "reports/1", "value": "summary"}
    async with start("--tools", "tasks") as client:
        claim = await call(client, "task_claim", queue="q")
        own = {"claim_id": claim["claim_id"], "number": claim["number"]}
        refusal = await refused(client, "task_complete", **own, result=result)
        assert (refusal["code"], refusal["argument"]) == ("rejected", "result")
        assert beside.tasks("q").status("t").state == "claimed"
        assert not beside.memory.raw.read("reports/1").exists
        await call(client, "task_complete", **own, results=[result])
    assert beside.tasks("q").status("t").state == "completed"
    assert beside.memory.raw.get("reports/1") == b"summary"


async def test_the_hints_for_a_mistyped_name_and_an_overrun_work(start: Start, beside: redfence.Client) -> None:
    beside.budget("b").open(100)
    async with start("--tools", "tasks,budget") as client:
        assert "correct it" in (await refused(client, "task_complete", queue="q", task="typo", number=1))["hint"]
        settle = {"budget": "b", "amount": 100, "spent": 400}
        reserved = await call(client, "budget_reserve", budget="b", amount=100)
        assert "correct it" in (await refused(client, "budget_settle", reservation="typo", **settle))["hint"]
        await call(client, "budget_settle", reservation=reserved["reservation"], **settle)
    assert beside.budget("b").account().spent == 400
