"""What a shared server logs, and how much of it."""

import json
import os
import subprocess
import time

import pytest

import redfence
from redfence.server import binary


@pytest.fixture
def logged(tmp_path, monkeypatch):
    monkeypatch.setenv("RUST_LOG", "warn,redfence::writes=info")
    with redfence.shared(directory=tmp_path) as rf:
        yield rf


def test_the_log_names_the_key_version_and_writer_of_each_write(logged, tmp_path):
    logged.name = "planner"
    logged.memory.write("plan", [1])
    logged.name = "critic\n"
    with logged.lock("plan") as lease:
        logged.memory.update("plan", lambda plan: [*plan, 2], lease=lease)
    logged.name = "planner"
    logged.memory.update_all(["plan", "notes"], lambda values: {"plan": []})
    logged.memory.remove("plan")
    lines = (tmp_path / "server.log").read_text().splitlines()
    assert [line.partition("redfence::writes: a value was ")[2] for line in lines if "::writes" in line] == [
        'written key="plan" version=1 client="anybody" agent="planner"',
        f'written key="plan" version=2 client="anybody" agent="critic%0A" token={lease.token}',
        'written key="plan" version=3 client="anybody" agent="planner"',
        'removed key="plan" version=4 client="anybody" agent="planner"',
    ]


def test_get_shows_the_time_of_the_last_write(logged, tmp_path):
    before = int(time.time() * 1000)
    logged.memory.write("plan", [])
    shown = json.loads(subprocess.check_output([binary(), f"--shared={tmp_path}", "memory", "get", "plan", "--json"]))
    assert before - 1000 <= shown["updated_at_ms"] <= time.time() * 1000 + 1000


def test_a_full_log_becomes_the_previous_one(logged, tmp_path):
    log = tmp_path / "server.log"
    for key in ["first", "second"]:
        os.truncate(log, 8 << 20)
        logged.memory.write(key, 1)
        assert f'key="{key}"' in log.read_text() and log.stat().st_size < 1000
        assert (tmp_path / "server.previous.log").stat().st_size == 8 << 20
    assert log.stat().st_mode & 0o777 == 0o600
