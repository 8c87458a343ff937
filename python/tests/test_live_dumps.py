"""An export beside writers, and a server beside an unfinished import."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest
from harness import releases
from harness.servers import Backend
from stdio_agent import agent
from support import LIMIT

import redfence
from redfence.server import binary


@pytest.mark.parametrize("kind", ["shared", "postgres"])
def test_an_export_is_one_snapshot_and_delays_no_writer(stack, tmp_path, kind):
    store = Backend(stack, "durable-postgres").url if kind == "postgres" else None
    rf = stack.enter_context(redfence.shared(directory=tmp_path, nodes=store))
    option = f"--store={store}" if store else f"--shared={tmp_path}"
    # More than one page, and more than a pipe holds.
    for keys in range(1000), range(1000, 1500):
        rf.memory.update_all([f"k{number}" for number in keys], lambda old: dict.fromkeys(old, "x" * 500))
    rf.memory.update_all(["a", "z"], lambda _: {"a": 1, "z": 1})
    with subprocess.Popen([binary(), "memory", "export", "-", option], stdout=subprocess.PIPE) as export:
        lines = [export.stdout.readline() for _ in range(2)]
        rf.memory.update_all(["a", "z"], lambda _: {"a": 2, "z": 2})
        lines += export.stdout
    assert export.returncode == 0
    assert [record["value"] for record in map(json.loads, lines) if record.get("key") in ("a", "z")] == [1, 1]


def test_only_locks_and_commands_work_until_an_import_has_ended(tmp_path, monkeypatch):
    monkeypatch.setattr("redfence._sync.transport.RETRY_FOR", 0)
    fixture = Path(__file__).parents[2] / "tests/upgrade/fixtures" / releases.last().commit / "store.sqlite"
    shutil.copy(fixture, tmp_path / "memory.sqlite")
    with redfence.shared(directory=tmp_path) as rf, agent(f"--shared={tmp_path}") as model, rf.lock("a"):
        with pytest.raises(redfence.Unavailable, match="abandon-import"):
            rf.memory.get("k")
        assert model.call("memory_read", key="k")["code"] == "unavailable"
        subprocess.run([binary(), "memory", "abandon-import", f"--shared={tmp_path}"], check=True, timeout=LIMIT)
        rf.memory.write("k", 1)
        assert model.call("memory_read", key="k")["value"] == "1"
