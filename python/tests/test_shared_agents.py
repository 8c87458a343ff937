"""MCP agents as clients of a shared server."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from stdio_agent import agent
from support import LIMIT

import redfence
from redfence.server import binary


def command(directory, *arguments):
    return subprocess.run(
        [binary(), f"--shared={directory}", *arguments], capture_output=True, text=True, timeout=LIMIT
    )


@pytest.fixture
def one(tmp_path):
    with agent(f"--shared={tmp_path}", "--tools=tasks", "--ttl=5m", f"--project={tmp_path}") as one:
        yield one


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_only_the_server_opens_the_store_and_a_claim_outlasts_it(tmp_path):
    with agent(f"--shared={tmp_path}", "--tools=tasks", "--ttl=5m") as one:
        one.call("task_add", queue="q", task="t")
        claim = one.call("task_claim", queue="q")["claim_id"]
        os.kill(int((tmp_path / "server.pid").read_text()), signal.SIGKILL)
        assert one.call("task_complete", claim_id=claim, results=[{"key": "k", "value": "v"}])["completed"]
        assert one.call("memory_read", key="k")["value"] == "v"
        assert not [
            file for file in Path(f"/proc/{one.process.pid}/fd").iterdir() if "sqlite" in os.path.realpath(file)
        ]


def test_an_import_through_the_server_keeps_all_metadata(tmp_path):
    for value in "ab":
        command(tmp_path / "a", "memory", "put", "k", value, "--ttl=1h", "--embedding=[0.1,2]").check_returncode()
    command(tmp_path / "a", "memory", "export", tmp_path / "dump").check_returncode()
    command(tmp_path / "b", "memory", "import", tmp_path / "dump").check_returncode()
    assert command(tmp_path / "b", "memory", "export", "-").stdout == (tmp_path / "dump").read_text()


def test_files_are_private_in_a_directory_that_exists(tmp_path):
    tmp_path.chmod(0o755)
    (tmp_path / "node.aof").touch(0o644)
    with redfence.shared(directory=tmp_path) as rf:
        rf.memory.write("k", 1)
        assert {file.stat().st_mode & 0o777 for file in tmp_path.iterdir()} == {0o600}


@pytest.mark.parametrize("name", ["clients", "settings", "server.lock", "server.pid", "node.aof", "memory.sqlite"])
def test_a_link_is_not_followed(tmp_path, name):
    (tmp_path / "target").touch()
    (tmp_path / name).symlink_to("target")
    if name in ("node.aof", "memory.sqlite"):
        if os.geteuid() != 0:
            pytest.skip("needs a link of another user")
        os.lchown(tmp_path / name, 65534, 65534)
    assert f"{name} is a link" in command(tmp_path, "list").stderr
    assert (tmp_path / "target").read_bytes() == b""


def test_the_users_own_links_to_the_data_are_followed(tmp_path):
    (disk := tmp_path / "disk").mkdir()
    for name in ("node.aof", "memory.sqlite"):
        (tmp_path / name).symlink_to(disk / name)
    with redfence.shared(directory=tmp_path) as rf, rf.lock("a") as lease:
        rf.memory.write("plan", "draft", lease=lease)
    assert (tmp_path / "memory.sqlite").is_symlink() and (disk / "node.aof").stat().st_size > 0
    assert "draft" in command(tmp_path, "memory", "get", "plan").stdout


@pytest.mark.parametrize("name", ["list", "ready"])
def test_a_mistyped_name_is_reported(tmp_path, name):
    assert ["did not exist" in command(tmp_path / "typo", name).stderr for _ in range(2)] == [True, False]


def test_an_answered_lock_stays_and_every_view_names_its_agent(one, tmp_path):
    one.call("lock_acquire", resource="app.py", purpose="fix", agent="backend")
    one.cancel_last_call()
    views = [
        one.call("lock_acquire", resource="app.py", purpose="rename", agent="frontend", wait_s=1),
        one.call("lock_status", resource="app.py"),
        one.call("lock_list")["locks"][0],
        json.loads(command(tmp_path, "list", "--json").stdout)["locks"][0],
    ]
    assert {(view["agent"], view["holder"]) for view in views} == {("backend", "fix")}
    assert "backend: fix" in command(tmp_path, "status", "app.py").stdout


def test_all_spellings_of_a_path_are_one_lock(one, tmp_path):
    (tmp_path / "src").mkdir()
    (tmp_path / "link").symlink_to("src")
    (tmp_path / "dangling").symlink_to("link/app.py")
    one.call("lock_acquire", resource="src/app.py", purpose="edit")
    for path in ["./src/app.py", f"{tmp_path}/src//app.py", "link/app.py", "dangling", "new/../src/app.py"]:
        assert one.call("lock_acquire", resource=path, purpose="rename")["code"] == "busy"
        assert redfence.path_name(path, tmp_path) == "src/app.py"
    for prefix in ["./", "./src/", "link/a", str(tmp_path)]:
        assert len(one.call("lock_list", prefix=prefix)["locks"]) == 1
    for name in [".", "../outside", "https://example.org//a", "deploy"]:
        assert one.call("lock_status", resource=name)["resource"] == redfence.path_name(name, tmp_path)


def test_a_claim_id_serves_every_task_tool_and_a_dead_task_is_retried(one):
    one.call("task_add", queue="q", task="t", payload="p", max_attempts=1)
    claim = one.call("task_claim", queue="q")["claim_id"]
    assert one.call("task_extend", claim_id=claim)["renewed_for_s"] == 300
    result = {"key": "k", "value": "v", "expected_version": 1}
    assert one.call("task_complete", claim_id=claim, results=[result])["code"] == "conflict"
    assert one.call("task_complete", claim_id=claim, results=[{**result, "version": 0}])["argument"] == "results"
    assert one.call("task_complete", claim_id=claim, result="text")["argument"] == "result"
    assert one.call("task_give_back", claim_id=claim)["given_back"]
    assert one.call("task_list", queue="q")["dead"] == 1
    assert [task["task"] for task in one.call("task_list", queue="q", dead=True)["tasks"]] == ["t"]
    assert one.call("task_read", claim_id=claim)["payload"] == "p"
    assert one.call("task_retry", claim_id=claim)["retried"]
    assert one.call("task_claim", queue="q", wait_s=30)["number"] == 2


def test_listings_have_excerpts_that_can_be_continued(one):
    text = "日本語 text " * 3000
    for name, value in enumerate(["short", *[text] * 5]):
        one.call("memory_update", key=str(name), value=value, expected_version=0)
        one.call("task_add", queue="q", task=str(name), payload=value)
    values, tasks = one.call("memory_search"), one.call("task_list", queue="q")
    assert (len(values["items"]), len(tasks["tasks"])) == (1, 1), "a page ends before an item that does not fit"
    values = one.call("memory_search", offset=values["next_offset"])
    tasks = one.call("task_list", queue="q", after=tasks["next"])
    for [item], field, read in [
        (values["items"], "value", {"tool": "memory_read", "key": "1"}),
        (tasks["tasks"], "payload", {"tool": "task_read", "queue": "q", "task": "1"}),
    ]:
        assert item["truncated"] and len(item[field].encode()) <= 32768
        parts = [item]
        while offset := parts[-1]["next_offset"]:
            parts.append(one.call(**read, offset=offset, max_bytes=10_000))
        assert "".join(part[field] for part in parts) == text == one.call(**read)[field]
