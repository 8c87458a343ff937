"""The server of `shared`, which MCP agents and commands use too, and the conditions in which it keeps working."""

from __future__ import annotations

import json
import os
import resource
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from stdio_agent import Agent, agent
from support import LIMIT, done, eventually, renewed

import redfence
from redfence.server import binary

pytestmark = pytest.mark.filterwarnings("error::redfence.SharingWarning")

as_root = pytest.mark.skipif(os.geteuid() != 0 or sys.platform != "linux", reason="changes its user")
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")

NOBODY = 65534


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    return tmp_path


def command(*arguments: str) -> str:
    return subprocess.check_output([binary(), *arguments], text=True, timeout=LIMIT)


def pid(directory: Path) -> int:
    return int((directory / "server.pid").read_text())


def has_stopped(directory: Path) -> bool:
    return not (directory / "node.socket").exists()


def test_agents_commands_and_python_share_locks_memory_and_tasks(home: Path) -> None:
    with agent("--shared=app", "--tools=tasks", "--ttl=5m") as first, agent("--shared=app") as second:
        held = first.call("lock_acquire", resource="main.py", purpose="refactor")
        assert "lock_id" in held
        assert "lock_id" not in second.call("lock_acquire", resource="main.py", purpose="edit")
        with redfence.shared("app") as rf, redfence.shared("other") as other:
            assert rf.locked("main.py") and not other.locked("main.py")
            assert "refactor" in command("list", "--shared=app")
            rf.memory.write("plan", "by Python")
            assert "by Python" in json.dumps(second.call("memory_read", key="plan"))
            assert json.loads(command("memory", "get", "plan", "--shared=app")) == "by Python"
            rf.tasks("work").add("review", "the input")
            assert "review" in json.dumps(first.call("task_claim", queue="work", claim_s=60))
            command("break", "main.py", "--reason=stuck", "--yes", "--shared=app")
            assert not rf.locked("main.py")
    eventually(lambda: has_stopped(home / ".local/share/redfence/app"))


def ignore_file_size_signal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """With SIGXFSZ ignored, a limit on the size of files makes writes fail as on a full disk."""
    wrapper = tmp_path / "redfence"
    wrapper.write_text(f'#!/bin/sh\ntrap "" XFSZ\nexec "{binary()}" "$@"\n')
    wrapper.chmod(0o755)
    monkeypatch.setenv("REDFENCE_BIN", str(wrapper))


def test_locks_survive_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ignore_file_size_signal(tmp_path, monkeypatch)
    with redfence.shared(directory=tmp_path) as rf, rf.lock("held", ttl=300) as held:
        with rf.lock("refused") as earlier:
            server = pid(tmp_path)
        limits = resource.prlimit(server, resource.RLIMIT_FSIZE)
        resource.prlimit(server, resource.RLIMIT_FSIZE, ((tmp_path / "node.aof").stat().st_size + 10, limits[1]))
        with pytest.raises(redfence.NoQuorum):
            rf.acquire("refused", wait=0)
        resource.prlimit(server, resource.RLIMIT_FSIZE, limits)
        with rf.lock("refused", wait=LIMIT) as later:
            assert later.token > earlier.token
        renewed(held)
        assert rf.try_acquire("held") is None and pid(tmp_path) == server


def test_zeros_at_the_end_of_the_log_cost_no_grant(tmp_path: Path) -> None:
    held = json.loads(command("acquire", "held", "--ttl=5m", f"--shared={tmp_path}"))
    eventually(lambda: has_stopped(tmp_path))
    with (tmp_path / "node.aof").open("ab") as log:
        log.write(bytes(200))
    with redfence.shared(directory=tmp_path) as rf:
        assert rf.try_acquire("held") is None
        command("release", "held", f"--owner={held['owner']}", f"--shared={tmp_path}")
        assert rf.acquire("held").token > held["token"]


def test_a_home_that_cannot_be_written(nodes: str, redis_store: str, home: Path, key: str) -> None:
    # Not even root can create a directory below a file.
    (home / ".local").touch()
    with redfence.shared(nodes=nodes, store=redis_store) as rf:
        assert rf.memory.update(key, lambda count: (count or 0) + 1, lock=True) == 1
    shutil.rmtree(rf._server._directory, ignore_errors=True)
    with pytest.raises(redfence.Rejected, match="directory="):
        redfence.shared("app")
    (home / "file").touch()
    with pytest.raises(redfence.Rejected, match="directory="):
        redfence.shared(directory=home / "file/data")


def test_one_name_with_and_without_the_variables_warns(nodes: str, home: Path) -> None:
    elsewhere = {"nodes": nodes, "store": "in-process"}
    for first, second in [({}, elsewhere), (elsewhere, {})]:
        with redfence.shared(**first), pytest.raises(redfence.SharingWarning, match="with other settings"):
            redfence.shared(**second)


def test_a_long_path_keeps_its_socket_in_the_directory(tmp_path: Path) -> None:
    directory = tmp_path / ("a long, 100% odd name " * 5)
    with redfence.shared(directory=directory) as rf, rf.lock("a", ttl=300):
        assert (directory / "socket").is_socket()
        # Another container has another /tmp, without this link.
        Path(rf.url.removeprefix("unix:")).parent.unlink()
        assert json.loads(command("status", "a", "--json", f"--shared={directory}"))["state"] == "held"


def pretend_version(directory: Path, version: str) -> None:
    announcement = json.loads((directory / "server.lock").read_text())
    (directory / "server.lock").write_text(json.dumps({**announcement, "version": version}))


def test_an_older_server_is_replaced_and_its_leases_continue(tmp_path: Path) -> None:
    with redfence.shared(directory=tmp_path) as rf, rf.lock("a", ttl=300) as lease:
        for version, is_replaced in [("99.0.0", False), ("0.9.0", True), ("0.8.0", True), ("0.3.10", True)]:
            server = pid(tmp_path)
            pretend_version(tmp_path, version)
            with redfence.shared(directory=tmp_path) as other:
                assert other.try_acquire("a") is None
                assert (pid(tmp_path) != server) == is_replaced
        renewed(lease)


def test_a_running_client_replaces_an_older_server_that_another_has_started(tmp_path: Path) -> None:
    with redfence.shared(directory=tmp_path) as rf:
        os.kill(pid(tmp_path), signal.SIGKILL)
        eventually(lambda: subprocess.run([binary(), "list", "--shared", tmp_path], check=False).returncode == 0)
        older = pid(tmp_path)
        pretend_version(tmp_path, "0.9.0")
        assert not rf.locked("a")
        assert pid(tmp_path) != older


def servers_of(directory: Path) -> Iterator[str]:
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if f"--shared-server\0{directory}" in (process / "cmdline").read_text(errors="replace"):
                yield process.name


def start_killed_servers(directory: Path, kills: int) -> tuple[int, str]:
    """Runs a command, and kills its first servers while they wait to read their log."""
    directory.chmod(0o700)
    os.mkfifo(directory / "node.aof")
    arguments = [binary(), "list", "--shared", str(directory)]
    with subprocess.Popen(arguments, stderr=subprocess.PIPE, text=True) as client:
        killed: set[str] = set()

        def new_servers() -> set[str]:
            return set(servers_of(directory)) - killed

        for kill in range(1, kills + 1):
            eventually(new_servers)
            server = new_servers().pop()
            os.kill(int(server), signal.SIGSTOP)
            if kill == kills:
                (directory / "node.aof").unlink()
            os.kill(int(server), signal.SIGKILL)
            killed.add(server)
        _, errors = client.communicate(timeout=LIMIT)
    return client.returncode, errors


@on_linux
def test_a_server_that_is_killed_while_it_starts_is_started_again(tmp_path: Path) -> None:
    status, errors = start_killed_servers(tmp_path, 2)
    assert status == 0, errors


@on_linux
def test_the_third_kill_of_a_starting_server_is_named(tmp_path: Path) -> None:
    status, errors = start_killed_servers(tmp_path, 3)
    assert status == 69 and "SIGKILL" in errors and "space" not in errors


@pytest.mark.parametrize("kind", ["read_lock", "write_lock"])
def test_an_older_server_stays_until_no_lease_would_end_with_it(tmp_path: Path, kind: str) -> None:
    with redfence.shared(directory=tmp_path) as rf:
        server = pid(tmp_path)
        with getattr(rf, kind)("a", ttl=300) as lease:
            pretend_version(tmp_path, "0.9.0")
            with redfence.shared(directory=tmp_path) as other:
                assert other.locked("b") is False
                with pytest.raises(redfence.Unsupported, match="has version 0.9.0; it is replaced when"):
                    other.transport.call("GET", "/v1/a-later-call")
            doctor = subprocess.run([binary(), "doctor", f"--shared={tmp_path}"], capture_output=True, check=False)
            assert doctor.returncode == 1 and b"has version 0.9.0" in doctor.stdout
            renewed(lease)
            assert pid(tmp_path) == server
        eventually(lambda: (tmp_path / "server.pid").read_text().strip() not in ("", str(server)))
        assert rf.try_acquire("a")


@pytest.mark.parametrize("setting", ["prefix = 'other:'", "prefix ="], ids=["other-names", "invalid"])
def test_an_older_server_stays_if_its_successor_would_lack_its_locks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, setting: str
) -> None:
    with redfence.shared(directory=tmp_path) as rf, rf.lock("a", ttl=300):
        server = pid(tmp_path)
        pretend_version(tmp_path, "0.9.0")
        (tmp_path / "config.toml").write_text(setting)
        monkeypatch.setenv("REDFENCE_CONFIG", str(tmp_path / "config.toml"))
        with redfence.shared(directory=tmp_path) as other:
            assert other.try_acquire("a") is None and pid(tmp_path) == server


def test_an_older_server_with_the_only_copy_of_the_memory_stays(tmp_path: Path) -> None:
    with redfence.shared(directory=tmp_path, store="in-process") as rf:
        rf.memory.write("plan", "draft")
        pretend_version(tmp_path, "0.9.0")
        with redfence.shared(directory=tmp_path, store="in-process") as other:
            assert other.memory.get("plan") == "draft"


@pytest.mark.parametrize("version", ["0.8.0", "0.3.10"])
def test_a_server_that_is_too_old_and_cannot_be_replaced_is_refused_and_stays(tmp_path: Path, version: str) -> None:
    with redfence.shared(directory=tmp_path, store="in-process") as rf:
        rf.memory.write("plan", "draft")
        server = pid(tmp_path)
        pretend_version(tmp_path, version)
        for connect in (redfence.shared, redfence.shared_async):
            with pytest.raises(redfence.Unsupported, match="0.9.0"):
                connect(directory=tmp_path, store="in-process")
        assert rf.memory.get("plan") == "draft"
        assert pid(tmp_path) == server


@on_linux
@pytest.mark.parametrize("form", ["blocking", "asynchronous"])
@pytest.mark.anyio
async def test_a_running_client_refuses_a_server_that_is_too_old(tmp_path: Path, form: str) -> None:
    with redfence.shared(directory=tmp_path, store="in-process") as rf:
        client = getattr(rf, form)
        os.kill(pid(tmp_path), signal.SIGKILL)
        eventually(lambda: not any(servers_of(tmp_path)))
        with redfence.shared(directory=tmp_path, store="in-process") as other:
            other.memory.write("plan", "draft")
            pretend_version(tmp_path, "0.8.0")
            with pytest.raises(redfence.Unsupported, match="older than 0.9.0"):
                await done(client.memory.write("plan", "overwritten"))
            with pytest.raises(redfence.Unsupported, match="older than 0.9.0"):
                await done(client.acquire("a", wait=LIMIT))
            pretend_version(tmp_path, "0.9.0")
            assert await done(client.memory.get("plan")) == "draft"


def use_script(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str) -> None:
    """Replaces the program that the package finds."""
    program = tmp_path / "redfence"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)
    monkeypatch.setenv("REDFENCE_BIN", str(program))


@pytest.mark.parametrize("announcement", ['{"version": "0.8.0"}', "unix:/a/socket"])
def test_a_server_that_an_old_program_accepts_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, announcement: str
) -> None:
    (tmp_path / "server.lock").write_text(announcement)
    report = {
        "schema": "redfence.attach/1",
        "socket": str(tmp_path / "socket"),
        "directory": str(tmp_path),
        "hold": "1",
        "clients": os.devnull,
        "guard": None,
        "workers": None,
        "log": "",
        "warnings": [],
    }
    use_script(tmp_path, monkeypatch, f"echo '{json.dumps(report, separators=(',', ':'))}'")
    with pytest.raises(redfence.Unsupported, match="older than 0.9.0.*REDFENCE_BIN"):
        redfence.shared(directory=tmp_path)


def test_a_program_that_cannot_attach_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    use_script(tmp_path, monkeypatch, "echo \"error: unrecognized subcommand 'attach'\" >&2; exit 2")
    with pytest.raises(redfence.Unsupported, match="older than 0.9.0.*REDFENCE_BIN"):
        redfence.shared(directory=tmp_path)


def test_a_shared_server_is_not_asked_for_its_release(tmp_path: Path) -> None:
    with redfence.shared(directory=tmp_path) as rf:
        assert 'route="/healthz"' not in rf.transport.call("GET", "/metrics").text
        rf.transport.call("GET", "/healthz")
        assert 'route="/healthz"' in rf.transport.call("GET", "/metrics").text


@pytest.mark.skipif(sys.platform != "linux", reason="needs LD_PRELOAD")
def test_a_command_that_is_suspended_during_a_restart_blocks_nobody(tmp_path: Path) -> None:
    # Whichever process takes the server's lock file suspends the agent at that moment.
    source = r"""
        #define _GNU_SOURCE
        #include <dlfcn.h>
        #include <signal.h>
        #include <stdio.h>
        #include <stdlib.h>
        int rename(const char *from, const char *to) {
            FILE *armed = fopen(getenv("SUSPEND"), "r");
            int pid;
            if (armed && fscanf(armed, "%d", &pid) == 1 && remove(getenv("SUSPEND")) == 0) kill(pid, SIGSTOP);
            return ((__typeof__(&rename))dlsym(RTLD_NEXT, "rename"))(from, to);
        }
    """
    library, armed = tmp_path / "suspend.so", tmp_path / "armed"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, "-xc", "-"], input=source, text=True, check=True)
    environment = {**os.environ, "LD_PRELOAD": str(library), "SUSPEND": str(armed)}
    mcp = [binary(), "mcp", f"--shared={tmp_path}"]
    with subprocess.Popen(mcp, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment) as process:
        try:
            Agent(process)
            armed.write_text(str(process.pid))
            os.kill(pid(tmp_path), signal.SIGKILL)
            eventually(lambda: not armed.exists())
            with redfence.shared(directory=tmp_path) as rf:
                assert rf.try_acquire("a")
        finally:
            process.kill()


def test_readiness_shows_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ignore_file_size_signal(tmp_path, monkeypatch)
    with redfence.shared(directory=tmp_path) as rf:
        rf.memory.write("k", 1)
        resource.prlimit(pid(tmp_path), resource.RLIMIT_FSIZE, (1, resource.getrlimit(resource.RLIMIT_FSIZE)[1]))
        ready = subprocess.run([binary(), "ready", f"--shared={tmp_path}"], capture_output=True, check=False)
        assert ready.returncode == 69 and b"free some disk space" in ready.stderr
        health = json.loads(command("overview", "--json", f"--shared={tmp_path}"))["health"]
        assert {part["name"] for part in health if "free some disk space" in str(part["problem"])} >= {"locks", "store"}
        assert rf.memory.get("k") == 1


def test_a_private_server_ignores_the_shared_name(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("REDFENCE_SHARED", "default")
    with redfence.shared() as rf, rf.lock("a", ttl=300), redfence.local() as private:
        assert not private.locked("a")


PRELOADED = """
import encodings.idna, os, signal, sys, redfence
directory, crashes = sys.argv[1], sys.argv[2] == "crashes"
rf = redfence.shared(directory=directory)
rf.memory.write("count", 1)
if crashes:
    with open(f"{directory}/server.pid") as file:
        os.kill(int(file.read()), signal.SIGKILL)
if os.fork() == 0:
    os.setgid(65534)
    os.setuid(65534)
    signal.alarm(120)
    print(rf.memory.update("count", lambda count: count + 1, lock=True, wait=None))
else:
    os.wait()
"""


@pytest.fixture
def public(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A directory that any user can read, with the binary and its configuration."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        os.chmod(folder, 0o755)
        with suppress(OSError):
            os.link(binary(), f"{folder}/redfence")
        if not os.path.exists(f"{folder}/redfence"):
            shutil.copy(binary(), f"{folder}/redfence")
        monkeypatch.setenv("REDFENCE_BIN", f"{folder}/redfence")
        monkeypatch.setenv("REDFENCE_CONFIG", shutil.copy(os.environ["REDFENCE_CONFIG"], folder))
        yield Path(folder)


@as_root
def test_a_worker_that_drops_its_privileges(public: Path) -> None:
    assert subprocess.check_output([sys.executable, "-c", PRELOADED, public / "data", "runs"]) == b"2\n"


@as_root
def test_a_worker_restarts_the_server_in_its_own_directory(public: Path) -> None:
    (public / "data").mkdir()
    os.chown(public / "data", NOBODY, NOBODY)
    assert subprocess.check_output([sys.executable, "-c", PRELOADED, public / "data", "crashes"]) == b"2\n"


@as_root
def test_a_worker_that_cannot_restart_the_server_is_refused_with_advice(public: Path) -> None:
    script = "import redfence._servers.shared; redfence._servers.shared.RESTART_TIMEOUT = 0" + PRELOADED
    ended = subprocess.run([sys.executable, "-c", script, public / "data", "crashes"], capture_output=True, text=True)
    assert "_Misconfigured: this process has changed its user" in ended.stderr.splitlines()[-1]


@as_root
def test_other_users_cannot_reach_a_server_of_root(public: Path) -> None:
    with redfence.shared(directory=public) as rf:
        workers = os.readlink(f"/proc/self/fd/{rf._server._workers}")
        for path in (f"{workers}/socket", public / "socket", public / "node.socket"):
            with socket.socket(socket.AF_UNIX) as connection:
                os.seteuid(NOBODY)
                try:
                    with pytest.raises(PermissionError):
                        connection.connect(str(path))
                finally:
                    os.seteuid(0)


def test_an_agent_restarts_a_killed_server_and_keeps_its_lock(tmp_path: Path) -> None:
    with agent(f"--shared={tmp_path}", "--ttl=5m") as first:
        assert "lock_id" in first.call("lock_acquire", resource="a", purpose="edit")
        os.kill(pid(tmp_path), signal.SIGKILL)
        eventually(lambda: "lock_id" in first.call("lock_acquire", resource="b", purpose="edit"))
        with redfence.shared(directory=tmp_path) as rf:
            assert rf.locked("a") and rf.locked("b")


def test_doctor_finds_nothing_wrong_with_the_built_in_node(home: Path) -> None:
    command("run", "a", "--shared=app", "--", "true")
    report = json.loads(command("doctor", "--shared=app", "--watch=100ms", "--json"))
    assert report["findings"] == [] and "deployment" not in report and "built-in" in report["notes"][0]


def test_a_private_server_starts_although_the_temporary_directory_has_a_long_path(tmp_path, monkeypatch):
    folder = tmp_path / ("x" * 110)
    folder.mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(folder))
    with redfence.local() as rf:
        assert rf.memory.update("count", lambda n: (n or 0) + 1) == 1
