"""Work grows no faster than the job."""

import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
from harness.servers import Backend
from support import LIMIT

import redfence
from redfence.server import binary


def test_a_set_of_locks_checks_each_lease_a_few_times(rf, key, monkeypatch):
    checks = []
    check = redfence.Lease.check
    monkeypatch.setattr(redfence.Lease, "check", lambda lease: (checks.append(lease), check(lease)))
    with rf.lock_in_order([f"{key}/{number}" for number in range(110)], ttl=120):
        assert 110 <= len(checks) <= 5 * 110


def test_a_query_in_key_order_skips_no_page_twice(rf, key, monkeypatch):
    keys = [f"{key}/{number:04}" for number in range(1010)]
    for start in (0, 505):
        batch = keys[start : start + 505]
        rf.memory.update_all(batch, lambda values: dict.fromkeys(values, 1))
    offsets = []
    call = rf.transport.call_again

    def record(*arguments, **options):
        offsets.append(options["json"]["offset"])
        return call(*arguments, **options)

    monkeypatch.setattr(rf.transport, "call_again", record)
    assert [item.key for item in rf.memory.query(prefix=key, offset=3, limit=2000)] == keys[3:]
    assert offsets == [3, 0]


@pytest.fixture
def on_postgresql():
    """A client, and a function that returns by how many bytes its server's peak memory has grown."""
    if sys.platform != "linux":
        pytest.skip("reads /proc")
    with ExitStack() as stack:
        store = Backend(stack, "postgres").store
        command = [binary(), "serve", "--embedded=3", "--listen=127.0.0.1:0", "--stop-with-stdin", f"--store={store}"]
        server = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        stack.enter_context(server.stdin)
        rf = stack.enter_context(redfence.Client(server.stdout.readline().decode()))

        def peak():
            return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{server.pid}/status").read_text())[0]) << 10

        rf.memory.write("warm", 1)
        before = peak()
        yield rf, lambda: peak() - before


def test_a_json_value_on_postgresql_takes_a_few_times_its_size(on_postgresql):
    rf, growth = on_postgresql
    rf.memory.write("rows", {"id": 7, "rows": [{"id": 1, "ok": True}] * 100_000})
    assert growth() < 15 * 2_000_000
    assert [item.key for item in rf.memory.query(filter={"id": 7})] == ["rows"]


def test_concurrent_large_values_on_postgresql_are_not_all_expanded_at_once(on_postgresql):
    rf, growth = on_postgresql
    size = 6_000_000
    keys = [f"large/{number}" for number in range(8)]
    with ThreadPoolExecutor(len(keys)) as pool:
        list(pool.map(lambda key: rf.memory.write(key, {"key": key, "text": "x" * size}), keys))
    assert growth() < 5 * size * len(keys)
    assert [rf.memory.get(key)["key"] for key in keys] == keys


def test_a_huge_input_is_refused_without_being_read(rf, tmp_path):
    huge = tmp_path / "huge.txt"
    huge.touch()
    os.truncate(huge, 2 << 30)
    with pytest.raises((OSError, redfence.RedfenceError), match="larger than 256 MiB"):
        rf.update_file(huge, lambda text: text)
    for arguments, message in [
        (["edit", f"--shared={tmp_path}/shared", huge, "--", "cat"], "larger than 256 MiB"),
        (["memory", f"--store=sqlite:{tmp_path}/store", "import", "--atomic", huge], "at most 1 GiB"),
    ]:
        refused = subprocess.run([binary(), *arguments], capture_output=True, text=True, timeout=LIMIT)
        assert refused.returncode != 0 and message in refused.stderr, refused.stderr
    assert huge.stat().st_size == 2 << 30


def test_the_list_of_locks_has_pages(rf, key):
    names = [f"{key}/{number}" for number in range(3)]

    def page(**params):
        found = rf.transport.call("GET", "/v1/locks", params={"prefix": key, "limit": 2, **params}).json()
        return [lock["resource"] for lock in found["locks"]], found.get("next")

    with rf.lock_in_order(names):
        assert page() == (names[:2], names[1])
        assert page(after=names[1]) == (names[2:], None)


def test_search_asks_for_whole_pages_and_refuses_a_vector(rf, key, monkeypatch):
    rf.memory.update_all([f"{key}/{number}" for number in range(250)], lambda values: dict.fromkeys(values, "word"))
    calls = []
    call = rf.transport.call_again
    monkeypatch.setattr(rf.transport, "call_again", lambda *args, **more: calls.append(args) or call(*args, **more))
    assert len(list(rf.memory.search("word", prefix=key))) == 250 and len(calls) == 1
    with pytest.raises(TypeError, match="near="):
        list(rf.memory.search([1.0, 0.0]))
