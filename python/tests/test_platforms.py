"""What the client does on macOS and Windows, with their names and clocks imitated."""

import os
import runpy
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

import redfence
from redfence import server
from redfence._runtime import deadline as deadline_module


def test_on_macos_a_deadline_passes_while_the_machine_sleeps(monkeypatch):
    clocks = {time.CLOCK_MONOTONIC: 100.0}
    with monkeypatch.context() as macos:
        macos.setattr(sys, "platform", "darwin")
        macos.delattr(time, "CLOCK_BOOTTIME", raising=False)
        macos.setattr(time, "monotonic", lambda: 100.0)
        macos.setattr(time, "clock_gettime", clocks.get)
        # Only this copy of the module keeps the imitated clocks.
        module = runpy.run_path(deadline_module.__file__)
    deadline = module["Deadline"](module["now"](), {"elapsed_ms": 0, "validity_ms": 6000})
    assert deadline.remaining() > 5
    clocks[time.CLOCK_MONOTONIC] += 6
    assert deadline.remaining() == 0


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_the_nodes_of_a_local_server_listen_on_no_port():
    running = server.Server(use_environment=False)
    try:
        with redfence.Client(running.url) as rf, rf.lock("plan"):
            process = Path(f"/proc/{running._process.pid}")
            files = {os.readlink(descriptor) for descriptor in (process / "fd").iterdir()}
            rows = [line.split() for line in (process / "net/tcp").read_text().splitlines()[1:]]
    finally:
        running.stop()
    assert any(file.startswith("socket:") for file in files)
    assert [row[1] for row in rows if f"socket:[{row[9]}]" in files] == []


def test_on_windows_only_the_url_of_a_local_server_admits_a_client(monkeypatch):
    monkeypatch.setenv("REDFENCE_BIN", server.binary())
    monkeypatch.setenv("REDFENCE_AUTH_TOKEN", "that of another server")
    monkeypatch.setattr(server, "sys", SimpleNamespace(platform="win32"))
    with redfence.local(use_environment=False) as rf:
        assert rf.memory.update("count", lambda n: (n or 0) + 1, lock=True) == 1
        with redfence.Client(rf.url) as invited:
            assert invited.memory.get("count") == 1
        port = rf.url.rpartition(":")[2]
        with redfence.Client(f"http://127.0.0.1:{port}") as stranger, pytest.raises(redfence.RedfenceError) as refused:
            stranger.memory.get("count")
        assert refused.value.problem["code"] == "unauthorized"
