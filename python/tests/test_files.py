"""`update_file`: its formats, its locks and its errors. `test_file_writers.py` has the faults."""

import asyncio
import json
import os

import pytest
from harness.programs import CHECKOUT
from support import lose

import redfence

CASES = json.loads((CHECKOUT / "src/files/tests/cases.json").read_text(encoding="utf-8"))


@pytest.fixture
def file(tmp_path):
    return tmp_path / "notes"


def append(text):
    return (text or "") + "x"


@pytest.mark.parametrize("case", CASES["text"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_a_text_keeps_its_encoding_mark_and_line_ends(rf, file, case, encoding):
    def saved(text):
        return (text if encoding == "utf-8" else "\ufeff" + text.removeprefix("\ufeff")).encode(encoding)

    file.write_bytes(saved(case["old"]))
    assert rf.update_file(file, lambda text: text + "я\n") == case["seen"] + "я\n"
    assert file.read_bytes() == saved(case["new"])


@pytest.mark.parametrize("case", CASES["json"])
def test_json_keeps_the_text_of_what_is_unchanged(rf, file, case):
    def change(document):
        return {**document, case["path"][0]: case["value"]} if case["path"] else case["value"]

    file.write_bytes(case["old"].encode())
    rf.update_file(file, change, format="json")
    assert file.read_bytes().decode() == case["new"]


@pytest.mark.parametrize(
    ("old", "format", "new", "error", "message"),
    [
        *[(text.encode(), "json", [], redfence.Rejected, "notes: invalid JSON") for text in CASES["invalid"]],
        (b"caf\xe9", "text", "a", redfence.Rejected, "UTF-8"),
        (b"[]", "json", None, TypeError, "returned None"),
        (b"[]", "json", [float("nan")], redfence.Rejected, "cannot be stored"),
        (b"[]", "json", {1}, redfence.Rejected, "cannot be stored"),
        (b"[]", "text", [], TypeError, "cannot return a list"),
        (b"a", "bytes", 3, TypeError, "cannot return"),
        (b"a", "yaml", "a", redfence.Rejected, "format must be"),
    ],
)
def test_bad_input_changes_nothing(rf, file, old, format, new, error, message):
    file.write_bytes(old)
    with pytest.raises(error, match=message):
        rf.update_file(file, lambda _: new, format=format)
    assert (file.read_bytes(), os.listdir(file.parent)) == (old, [file.name])
    assert not rf.locked(os.path.realpath(file))


def test_bytes_are_passed_as_they_are_and_an_unchanged_file_is_not_replaced(rf, file):
    file.write_bytes(b"\xff\0\r\n")
    assert rf.update_file(file, lambda old: old + b"\n", format="bytes") == file.read_bytes() == b"\xff\0\r\n\n"
    inode = file.stat().st_ino
    rf.update_file(file, lambda old: old, format="bytes")
    assert file.stat().st_ino == inode


def test_an_update_that_changes_nothing_returns_the_present_content(rf, file):
    def keep(text):
        if text == "old":
            file.write_text("new")
        return text

    file.write_text("old")
    assert rf.update_file(file, keep) == "new"


def test_the_right_one_of_two_long_integers_is_removed(rf, file):
    file.write_text("[100000000000000000001, 100000000000000000002]")
    rf.update_file(file, lambda numbers: numbers[1:], format="json")
    assert file.read_text() == "[100000000000000000002]"


def test_a_lease_that_is_broken_during_the_function_writes_nothing(rf, file):
    def change(text):
        rf.transport.call("DELETE", f"/v1/leases/{lease.id}")
        return "late"

    lease = rf.acquire(os.path.realpath(file), ttl=300)
    with pytest.raises(redfence.LeaseLost):
        rf.update_file(file, change)
    assert os.listdir(file.parent) == []


def test_only_the_holder_of_the_lock_updates_and_only_while_it_holds(rf, server, file):
    lease = rf.acquire(os.path.realpath(file))
    with redfence.Client(server.url) as other:
        with pytest.raises(redfence.Busy):
            other.update_file(file, append, wait=0)
        assert other.update_file(file, append, wait=0, lease=lease) == "x"
    assert rf.update_file(file, append, wait=0) == "xx"
    with pytest.raises(redfence.LeaseLost):
        rf.update_file(file, lambda text: lose(lease) or "late")
    assert file.read_text() == "xx"


def test_a_holder_that_has_not_noticed_its_loss_writes_nothing(rf, file):
    lease = rf.acquire(os.path.realpath(file), ttl=300)
    rf.transport.call("DELETE", f"/v1/leases/{lease.id}")
    assert lease.held
    with pytest.raises(redfence.LeaseLost):
        rf.update_file(file, append)
    assert os.listdir(file.parent) == []


def test_a_block_that_has_lost_its_lock_does_not_take_it_again(rf, file):
    with pytest.raises(redfence.LeaseLost), rf.lock(os.path.realpath(file)) as lease:
        lose(lease)
        rf.update_file(file, append)
    assert rf.update_file(file, append) == "x"


def test_a_function_that_changes_its_own_file_ends_with_an_error(rf, file, monkeypatch):
    with pytest.raises(redfence.AlreadyHeld):
        rf.update_file(file, lambda _: rf.update_file(file, append))
    monkeypatch.setattr("redfence._sync.files.BASE_PAUSE", 0)
    with pytest.raises(redfence.Conflict):
        rf.update_file(file, lambda text: file.write_text(append(text)) and "never")
    assert file.read_text() == "x" * 10


@pytest.mark.anyio
async def test_tasks_take_turns_and_a_cancelled_one_leaves_nothing(arf, file):
    started = asyncio.Event()

    async def stall(_):
        started.set()
        await asyncio.Future()

    async def increment(count):
        await asyncio.sleep(0)
        return (count or 0) + 1

    stalled = asyncio.create_task(arf.update_file(file, stall, ttl=300))
    await started.wait()
    stalled.cancel()
    await asyncio.wait([stalled])
    assert os.listdir(file.parent) == []
    counts = await asyncio.gather(*(arf.update_file(file, increment, format="json") for _ in range(20)))
    assert (sorted(counts), file.read_text()) == (list(range(1, 21)), "20\n")
