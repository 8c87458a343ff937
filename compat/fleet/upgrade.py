"""`pip install` upgrades a release under its running clients, which keep the shared server alive."""

import json
import subprocess
import sysconfig
import venv
import zipfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from harness.programs import BINARY, CHECKOUT
from released.history import Release
from released.marks import since

from .processes import wait_until

pytestmark = pytest.mark.long

HOLDER = """
import sys, redfence
with redfence.shared(directory=sys.argv[1]) as rf, getattr(rf, sys.argv[2])("held", ttl=5) as lease:
    print("holding", flush=True)
    sys.stdin.readline()
    lease.extend()
"""

# The releases whose servers cannot cancel a task.
WITHOUT_NEW_CALL = ("0.4.0", "0.5.0")

NEW_CALL = """
import sys, redfence
with redfence.shared(directory=sys.argv[1]) as rf:
    assert rf.try_acquire("held") is None or sys.argv[2:]
    assert rf.try_acquire("agent") is None
    rf.tasks("jobs").add("report")
    assert rf.tasks("jobs").cancel("report")
"""


def wheel(folder: Path, version: str, checkout: Path, binary: Path) -> Path:
    """Packs a built binary and its package as maturin does."""
    path = folder / f"redfence-{version}-py3-none-any.whl"
    source = checkout / "python/src"
    with zipfile.ZipFile(path, "w") as archive:
        for file in source.rglob("*.py"):
            archive.write(file, file.relative_to(source))
        archive.write(binary, f"redfence-{version}.data/scripts/redfence")
        info = f"redfence-{version}.dist-info"
        archive.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: redfence\nVersion: {version}\n")
        archive.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: false\nTag: py3-none-any\n")
        archive.writestr(f"{info}/RECORD", "")
    return path


def ask(agent: subprocess.Popen[str], method: str, **params: object) -> Any:
    assert agent.stdin is not None and agent.stdout is not None
    print(json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}), file=agent.stdin, flush=True)
    return next(message["result"] for message in map(json.loads, agent.stdout) if "id" in message)


def call(agent: subprocess.Popen[str], tool: str, **arguments: object) -> Any:
    result = ask(agent, "tools/call", name=tool, arguments=arguments)
    assert not result.get("isError"), result
    return result["structuredContent"]


@pytest.mark.parametrize("kind", ["lock", "write_lock"])
@since("0.4.0")
def test_the_new_calls_work_without_a_restart_and_no_lease_is_lost(
    release: Release, old_binary: Path, old_checkout: Path, tmp_path: Path, kind: str
) -> None:
    venv.create(tmp_path / "venv", with_pip=True)
    python = tmp_path / "venv/bin/python"
    # The dependencies come from the environment of the tests.
    site = next((tmp_path / "venv").glob("lib/*/site-packages"))
    (site / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
    directory = str(tmp_path / "data")
    options: dict[str, Any] = {"env": {"HOME": str(tmp_path)}, "text": True}
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, **options}

    def install(version: str, checkout: Path, binary: Path) -> None:
        package = wheel(tmp_path, version, checkout, binary)
        subprocess.run([python, "-m", "pip", "install", "--no-index", package], check=True, **options)

    def new_call(*arguments: str) -> subprocess.CompletedProcess[str]:
        command = [str(python), "-c", NEW_CALL, directory, *arguments]
        return subprocess.run(command, capture_output=True, check=False, **options)

    install("1", old_checkout, old_binary)
    with ExitStack() as stack:
        mcp = [str(python.with_name("redfence")), "mcp", f"--shared={directory}"]
        agent = stack.enter_context(subprocess.Popen(mcp, **pipes))
        stack.callback(agent.kill)
        client = {"name": "agent", "version": "1"}
        ask(agent, "initialize", protocolVersion="2025-06-18", capabilities={}, clientInfo=client)
        print('{"jsonrpc": "2.0", "method": "notifications/initialized"}', file=agent.stdin, flush=True)
        lock_id = call(agent, "lock_acquire", resource="agent", purpose="edit")["lock_id"]
        holder = stack.enter_context(subprocess.Popen([python, "-c", HOLDER, directory, kind], **pipes))
        stack.callback(holder.kill)
        assert holder.stdout is not None and holder.stdout.readline() == "holding\n"

        install("2", CHECKOUT, BINARY)
        first = new_call()
        announcement = Path(directory, "server.lock")
        if kind == "write_lock":
            # That lock would end with its server.
            assert json.loads(announcement.read_text())["version"] == release.version
        if kind == "write_lock" and release.version in WITHOUT_NEW_CALL:
            assert "it is replaced when its clients have released their locks" in first.stderr
        else:
            assert first.returncode == 0, first.stderr
        holder.communicate("\n")
        assert holder.returncode == 0
        current = subprocess.check_output([BINARY, "--version"], text=True).split()[1]
        wait_until(lambda: current in announcement.read_text())
        last = new_call("released")
        assert last.returncode == 0, last.stderr
        call(agent, "memory_update", key="plan", value="draft", expected_version=0, lock_id=lock_id)
        assert call(agent, "lock_release", lock_id=lock_id)["outcome"] == "released"
