"""`pip install` upgrades the last release under its running clients, which keep the shared server alive."""

import subprocess
import sysconfig
import time
import venv
import zipfile
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from harness import releases
from harness.programs import BINARY, CHECKOUT
from mcp_client import McpClient
from program import TIMEOUT

pytestmark = pytest.mark.long

HOLDER = """
import sys, redfence
with redfence.shared(directory=sys.argv[1]) as rf, getattr(rf, sys.argv[2])("held", ttl=5) as lease:
    print("holding", flush=True)
    sys.stdin.readline()
    lease.extend()
"""

# It counts until its input ends, and then prints the number of its updates.
COUNTER = """
import select, sys, redfence
updates = 0
with redfence.shared(directory=sys.argv[1]) as rf:
    while not select.select([sys.stdin], [], [], 0)[0]:
        rf.memory.update("count", lambda count: (count or 0) + 1, lock=sys.argv[2] == "locked")
        updates += 1
print(updates)
"""

NEW_CLIENT = """
import sys, redfence
with redfence.shared(directory=sys.argv[1]) as rf:
    assert (rf.try_acquire("held") is None) == (sys.argv[2] == "held")
    assert rf.try_acquire("agent") is None
    rf.tasks("jobs").add("report")
    assert rf.tasks("jobs").cancel("report")
"""


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)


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


def call(agent: McpClient, tool: str, **arguments: object) -> Any:
    result = agent.request("tools/call", name=tool, arguments=arguments)
    assert not result.get("isError"), result
    return result["structuredContent"]


@pytest.mark.parametrize("kind", ["lock", "write_lock"])
def test_old_clients_keep_their_locks_and_count_exactly_while_their_server_is_replaced(
    stack: ExitStack, tmp_path: Path, kind: str
) -> None:
    release = releases.last()
    current = subprocess.check_output([BINARY, "--version"], text=True).split()[1]
    assert current != release.version, "only a newer version replaces a server; raise it in Cargo.toml"
    releases.extract(release, tmp_path / "release")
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

    def start(*command: str | Path) -> subprocess.Popen[str]:
        process = stack.enter_context(subprocess.Popen(command, **pipes))
        stack.callback(process.kill)
        return process

    def run_new_client(lock_state: str) -> None:
        subprocess.run([python, "-c", NEW_CLIENT, directory, lock_state], check=True, timeout=TIMEOUT, **options)

    def is_served_by(version: str) -> bool:
        return f'"{version}"' in Path(directory, "server.lock").read_text()

    def count() -> int:
        return int(call(agent, "memory_read", key="count").get("value") or 0)

    def count_on() -> None:
        goal = count() + 100

        def is_reached() -> bool:
            assert [counter.poll() for counter in counters] == [None, None]
            return count() >= goal

        wait_until(is_reached)

    install("1", tmp_path / "release", releases.binary(release))
    agent = McpClient(start(python.with_name("redfence"), "mcp", f"--shared={directory}"))
    lock_id = call(agent, "lock_acquire", resource="agent", purpose="edit")["lock_id"]
    holder = start(python, "-c", HOLDER, directory, kind)
    assert holder.stdout.readline() == "holding\n"
    # After a write lock, the replacement needs a moment without any lock, which a loop of locked updates rarely leaves.
    styles = ["unlocked", "locked" if kind == "lock" else "unlocked"]
    counters = [start(python, "-c", COUNTER, directory, style) for style in styles]
    count_on()

    install("2", CHECKOUT, BINARY)
    assert is_served_by(release.version)
    run_new_client("held")
    if kind == "write_lock":
        # That lock would end with its server.
        count_on()
        assert is_served_by(release.version)
    else:
        wait_until(lambda: is_served_by(current))
        count_on()
    holder.communicate("\n", timeout=TIMEOUT)
    assert holder.returncode == 0
    wait_until(lambda: is_served_by(current))
    count_on()
    run_new_client("released")

    updates = [int(counter.communicate(timeout=TIMEOUT)[0]) for counter in counters]
    assert min(updates) > 0
    assert count() == sum(updates)
    call(agent, "memory_update", key="plan", value="draft", expected_version=0, lock_id=lock_id)
    assert call(agent, "lock_release", lock_id=lock_id)["outcome"] == "released"
