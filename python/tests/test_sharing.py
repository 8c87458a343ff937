"""What `shared` and `local` share, and what they warn about."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from support import LIMIT, eventually, renewed

import redfence
from redfence._servers.settings import Settings

pytestmark = pytest.mark.filterwarnings("error::redfence.SharingWarning")

COUNTS = """
import sys, redfence
rf = redfence.shared()
for _ in range(5):
    with rf.lock("count", ttl=60):
        rf.memory.write("count", rf.memory.get("count", 0) + 1)
print(rf.url, flush=True)
sys.stdin.read()
"""


def test_processes_share_a_server_that_outlives_its_starter(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "start_new_session": True}
    workers = [subprocess.Popen([sys.executable, "-c", COUNTS], **pipes) for _ in range(3)]
    [url] = {worker.stdout.readline().strip() for worker in workers}
    pid = tmp_path / ".local/share/redfence/default/server.pid"
    first = pid.read_text()
    with redfence.shared() as rf, rf.lock("count", ttl=LIMIT) as lease:
        for worker in workers:
            os.killpg(worker.pid, signal.SIGKILL)
            worker.communicate()
        assert rf.memory.read("count", lease=lease).value == 15
        assert pid.read_text() == first
    eventually(lambda: not Path(url.removeprefix("unix:")).exists())
    with redfence.shared() as rf:
        assert rf.memory.update("count", lambda count: count + 1, lock=True) == 16


def test_a_heartbeat_restarts_a_killed_server_and_keeps_the_lease(tmp_path):
    with redfence.shared(directory=tmp_path) as rf:
        with rf.lock("a", ttl=300) as lease:
            os.kill(int((tmp_path / "server.pid").read_text()), signal.SIGKILL)
            renewed(lease)
            assert eventually(lambda: rf.locked("a"))
        assert rf.acquire("a").token > lease.token


def test_a_deleted_directory_grants_no_lock_twice(tmp_path):
    with redfence.shared(directory=tmp_path) as first:
        lease = first.acquire("a", ttl=300)
        # Unlike a deletion, this is atomic while the server writes.
        shutil.rmtree(tmp_path.rename(tmp_path.with_suffix(".deleted")), ignore_errors=True)
        for start_another_server in (lambda: redfence.shared(directory=tmp_path), first._server.start):
            with pytest.raises(redfence.Rejected, match="deleted or replaced"):
                start_another_server()
        assert lease.held
    with redfence.shared(directory=tmp_path) as second:
        assert second.acquire("a").held


def test_wrong_settings_are_explained(tmp_path):
    with pytest.raises(redfence.RedfenceError, match="did not start.*(?i:node)"):
        redfence.shared(directory=tmp_path, nodes="nonsense://", store="in-process")
    with pytest.raises(redfence.Rejected, match="nodes="):
        redfence.shared("redis://localhost")
    with pytest.raises(redfence.Rejected, match="non-empty"):
        redfence.local(nodes=[])
    with redfence.shared(directory=tmp_path), pytest.raises(redfence.Rejected, match="same settings"):
        redfence.shared(directory=tmp_path, store="in-process")


def test_one_redis_serves_several_machines(tmp_path, monkeypatch):
    command = [redfence.server.binary(), "node", "--port", "0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as node:
        try:
            url = node.stdout.readline().strip()
            with redfence.shared(directory=tmp_path, nodes=[url], store=url) as one, one.lock("a", ttl=LIMIT):
                one.memory.write("a", 1)
                monkeypatch.setenv("REDFENCE_NODES", url)
                monkeypatch.setenv("REDFENCE_STORE", url)
                with redfence.local() as other:
                    assert other.locked("a") and other.memory.get("a") == 1
                    assert url not in str(other._server._process.args + one._server._command)
        finally:
            node.kill()


def test_namespaces_do_not_share_a_server(nodes, redis_store, tmp_path, monkeypatch):
    settings = {"directory": tmp_path, "nodes": nodes, "store": redis_store}
    monkeypatch.setenv("REDFENCE_NAMESPACE", "one:")
    with redfence.shared(**settings) as one, one.lock("a", ttl=LIMIT):
        one.memory.write("a", 1)
        monkeypatch.setenv("REDFENCE_NAMESPACE", "two:")
        with redfence.shared(**settings) as two:
            assert not two.locked("a") and two.memory.get("a") is None


@pytest.mark.parametrize(
    "start",
    [
        lambda: redfence.local(use_environment=False),
        lambda: redfence.local_async(use_environment=False).blocking,
        lambda: redfence.Client(server=redfence.Server(use_environment=False)),
    ],
    ids=["local", "local_async", "Server"],
)
def test_a_server_can_ignore_the_environment(
    rf: redfence.Client,
    nodes: str,
    key: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    start: Callable[[], redfence.Client],
) -> None:
    # A server that read either configuration file or the back end would not start.
    config = tmp_path / "redfence/config.toml"
    config.parent.mkdir()
    config.write_text("not TOML")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    variables = {"NODES": nodes, "STORE": f"sqlite:{tmp_path}/memory", "BACKEND": "wrong://", "CONFIG": config}
    for name, value in {**variables, "URL": rf.url}.items():
        monkeypatch.setenv(f"REDFENCE_{name}", str(value))
    with rf.lock(key, ttl=300), start() as private, private.lock(key, ttl=300):
        assert private.memory.write(key, 1) == 1
    assert not (tmp_path / "memory").exists()


def test_arguments_count_without_the_environment(
    rf: redfence.Client, nodes: str, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("REDFENCE_NAMESPACE", "ignored:")
    with rf.lock(key, ttl=300), redfence.local(nodes=nodes, store="in-process", use_environment=False) as other:
        assert other.locked(key)


def test_half_sharing_warns_and_names_the_fix(nodes, server, tmp_path, monkeypatch):
    with pytest.warns(redfence.SharingWarning, match="pass store=") as warned:
        redfence.local(nodes=nodes.split(",")).close()
    assert warned[0].filename == __file__
    with pytest.raises(redfence.SharingWarning, match="pass nodes="):
        redfence.local(store=f"sqlite:{tmp_path}/memory")
    monkeypatch.setenv("REDFENCE_URL", server.url)
    with pytest.raises(redfence.SharingWarning, match="shared"):
        redfence.local()
    assert redfence.shared_async().url == server.url


def test_a_name_that_separates_nothing_warns_and_moves_no_data(
    nodes: str, redis_store: str, key: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("REDFENCE_NODES", nodes)
    monkeypatch.setenv("REDFENCE_STORE", redis_store)
    with redfence.shared() as unnamed, unnamed.lock(key, ttl=300):
        unnamed.memory.write(key, "stored")
        with pytest.warns(redfence.SharingWarning, match="set REDFENCE_NAMESPACE=chat: ") as warned:
            chat = redfence.shared("chat")
        with chat:
            assert chat.locked(key) and chat.memory.get(key) == "stored"
        assert warned[0].filename == __file__
        monkeypatch.setenv("REDFENCE_NAMESPACE", "chat:")
        with redfence.shared("chat") as chat:
            assert not chat.locked(key) and chat.memory.get(key) is None
        with pytest.raises(redfence.SharingWarning, match="REDFENCE_NAMESPACE=chat:billing: "):
            redfence.shared_async("billing")


@pytest.mark.parametrize(
    ("variables", "remedy"),
    [
        ({"URL": "unix:unused"}, "its own server"),
        ({"BACKEND": "postgres://127.0.0.1:1/app"}, "database"),
        ({"NODES": "redis://127.0.0.1:1", "STORE": "postgres://127.0.0.1:1/app", "NAMESPACE": "chat:"}, "database"),
    ],
)
def test_a_namespace_is_not_suggested_where_it_has_no_effect(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, variables: dict[str, str], remedy: str
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    for name, value in variables.items():
        monkeypatch.setenv(f"REDFENCE_{name}", value)
    with pytest.raises(redfence.SharingWarning, match=remedy):
        redfence.shared("chat")


INTERRUPTED = """
import os, signal, sys, threading, redfence
sys.path.append(sys.argv[1])
from support import eventually, waiters
signal.signal(signal.SIGINT, signal.default_int_handler)
def interrupt():
    try:
        eventually(lambda: waiters(rf, "b"))
    finally:
        os.killpg(0, signal.SIGINT)
with redfence.local() as rf:
    rf.memory.write("kept", 1)
    awaited = rf.acquire("b", ttl=300)
    try:
        with rf.lock("a", ttl=300):
            threading.Thread(target=interrupt).start()
            rf.acquire("b", ttl=300, wait=None)
    except KeyboardInterrupt:
        awaited.release()
        with rf.lock("a"), rf.lock("b"):
            print(rf.memory.get("kept"))
"""


def test_ctrl_c_frees_locks_and_spares_the_server():
    command = [sys.executable, "-c", INTERRUPTED, Path(__file__).parent]
    assert subprocess.check_output(command, start_new_session=True) == b"1\n"


def test_a_postgres_back_end_is_the_default_store(monkeypatch):
    url = "postgresql://app@a,b/agents"
    monkeypatch.setenv("REDFENCE_BACKEND", url)
    settings = Settings.of(None, None, False)
    settings.warn_if_half_shared()
    assert settings.environment()["REDFENCE_BACKEND"] == settings.environment()["REDFENCE_STORE"] == url
    assert Settings.of(None, "in-process", False).store == "in-process"
    assert Settings.of("embedded:3", None, False).store == ""
