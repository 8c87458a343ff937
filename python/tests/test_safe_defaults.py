"""What would lose or expose data is refused, and changes nothing."""

import asyncio
import json
import os
import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pytest
from harness.servers import Node
from support import LIMIT

import redfence
from redfence._async import files as async_files

BINARY = str(redfence.server.binary())
NOBODY = 65534
needs_root = pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="it changes its user")


@contextmanager
def serving(*options):
    command = [BINARY, "serve", "--listen=127.0.0.1:0", "--stop-with-stdin", *options]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server:
        with redfence.Client(server.stdout.readline().strip()) as client:
            yield client


def run(*arguments):
    return subprocess.run([BINARY, *arguments], capture_output=True, text=True, timeout=LIMIT)


def test_a_store_that_forgets_needs_the_option():
    with ExitStack() as stack:
        url = Node(stack, "appendonly no").url
        with pytest.warns(redfence.SharingWarning):
            refusing = stack.enter_context(redfence.local(store=url))
            trusting = stack.enter_context(redfence.local(store=f"{url}?trust_settings=yes"))
        trusting.memory.write("key", 1)
        with pytest.raises(redfence.Unavailable, match=r"appendonly yes.*trust_settings=yes"):
            refusing.memory.update("key", lambda number: number + 1)
        assert refusing.memory.get("key") == 1


def test_warnings_about_settings_reach_every_client(tmp_path, caplog):
    with ExitStack() as stack:
        node = Node(stack)
        node.add_replica()
        for _ in range(2):
            caplog.clear()
            stack.enter_context(redfence.shared(directory=tmp_path, nodes=node.url, store=node.url))
            assert "store-replicas" in caplog.text and "replicas that are not waited for" in caplog.text


def test_a_data_directory_keeps_the_memory(tmp_path):
    with serving(f"--data-dir={tmp_path}") as client:
        client.memory.write("key", "kept")
    with serving(f"--data-dir={tmp_path}") as client:
        assert client.memory.get("key") == "kept"


def test_a_server_without_a_store_has_only_locks(nodes, key):
    with serving(f"--nodes={nodes}") as client, client.lock(key):
        assert client.transport.call("GET", "/readyz").json()["ready"]
        for call in [lambda: client.memory.write(key, 1), lambda: client.tasks(key).add("task")]:
            with pytest.raises(redfence.Unsupported, match="--store"):
                call()


def status_for_nobody(url, path):
    probe = f"""
import http.client, os
connection = http.client.HTTPConnection({url.removeprefix("http://")!r})
"".encode("idna")
os.setuid({NOBODY})
connection.request("GET", {path!r})
print(connection.getresponse().status)"""
    return int(subprocess.check_output([sys.executable, "-c", probe], timeout=LIMIT))


@needs_root
@pytest.mark.parametrize(("options", "status"), [([], 403), (["--allow-local-users"], 200)])
def test_another_user_needs_the_option(options, status):
    with serving("--embedded=3", *options) as client:
        client.memory.write("secret", 1)
        paths = ["/v1/memory/secret", "/healthz", "/readyz", "/metrics"]
        assert [status_for_nobody(client.url, path) for path in paths] == [status, 200, 200, 200]


def append_in_place(notes):
    notes.append("lost")


def count_by_number(counts):
    counts[7] = counts.get(7, 0) + 1
    return counts


def complete(rf, key, change):
    rf.tasks(key).add("task")
    rf.tasks(key).claim("worker").complete(updates={key: change})


@pytest.mark.parametrize(
    ("old", "change", "error"), [(["note"], append_in_place, TypeError), ({"7": 1}, count_by_number, redfence.Rejected)]
)
@pytest.mark.parametrize(
    "update",
    [
        lambda rf, key, change: rf.memory.update(key, change),
        lambda rf, key, change: rf.memory.update_all([key], lambda values: {key: change(values[key])}),
        complete,
    ],
)
def test_a_slip_in_an_update_changes_nothing(rf, key, old, change, error, update):
    rf.memory.write(key, old)
    with pytest.raises(error):
        update(rf, key, change)
    assert rf.memory.get(key) == old


def test_the_ttl_of_a_locked_update_is_ambiguous(rf, key):
    with pytest.raises(redfence.Rejected, match="lease="):
        rf.memory.update(key, lambda _: "plan", lock=True, ttl=2)
    assert rf.memory.get_or_fill(key, lambda: "filled", ttl=3600) == "filled"


def test_searches_return_what_is_not_json(rf, key):
    values = {"a": b"plain text", "b": b"\xff", "c": b"1" * 5000, "d": b"[" * 200_000 + b"]" * 200_000, "e": b"1"}
    for name, value in values.items():
        rf.memory.raw.write(f"{key}/{name}", value)
    expected = [values["a"].decode(), b"\xff", values["c"].decode(), values["d"].decode(), 1]
    assert [item.value for item in rf.memory.search(prefix=key)] == expected
    assert [item.value for item in rf.memory.query(prefix=key)] == expected
    for name in "abcd":
        with pytest.raises(redfence.NotJSON):
            rf.memory.get(f"{key}/{name}")


def test_a_conditional_put_keeps_the_expiry_and_the_embeddings(tmp_path):
    store = f"--store=sqlite:{tmp_path / 'memory.sqlite'}"
    run("memory", store, "put", "key", "old", "--ttl=1h", "--embedding=[1, 0]")
    assert run("memory", store, "put", "key", "new", "--if-version=1").returncode == 0
    entry = json.loads(run("memory", store, "export").stdout.splitlines()[1])
    assert (entry["text"], entry["ttl_ms"], entry["embeddings"]) == ("new", 3_600_000, [[1, 0]])


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has file leases")
def test_a_file_that_is_being_saved_is_not_replaced(rf, tmp_path, monkeypatch):
    monkeypatch.setattr(async_files, "BASE_PAUSE", 0)
    file = tmp_path / "notes"
    file.touch()
    with ExitStack() as editor:

        def begin_a_save(text):
            saving.append(editor.enter_context(file.open("w")))
            return "update"

        saving = []
        with pytest.raises(redfence.Conflict, match="open for writing"):
            asyncio.run(rf.asynchronous.update_file(file, begin_a_save))
        [only] = saving
        only.write("saved")
    assert rf.update_file(file, lambda text: text + "!") == "saved!"


def test_a_ttl_of_zero_is_refused_with_the_way_to_clear_an_expiry(rf, key):
    with pytest.raises(redfence.Rejected, match="math.inf"):
        rf.memory.write(key, 1, ttl=0)
