"""An idempotency key still counts after its store was exported and imported."""

import json
import subprocess

import pytest
from harness.servers import Backend, Node

import redfence

# One process at a time uses each store.
pytestmark = pytest.mark.filterwarnings("ignore::redfence.SharingWarning")


@pytest.fixture(params=["sqlite", "redis", "postgres"])
def target(request, stack, tmp_path):
    if request.param == "sqlite":
        return f"sqlite:{tmp_path / 'target.sqlite'}"
    return (Node(stack) if request.param == "redis" else Backend(stack, "durable-postgres")).url


def memory(*arguments):
    subprocess.run([redfence.server.binary(), "memory", *arguments], check=True)


def repeatable_calls(rf):
    return [
        rf.memory.update("paid", lambda count: (count or 0) + 1, idempotency_key="k"),
        rf.memory.update_all(["a", "b"], lambda old: {key: (old[key] or 0) + 1 for key in old}, idempotency_key="k"),
        rf.memory.write("conditional", "text", expected=0, idempotency_key="k"),
        rf.memory.write("plain", "text", idempotency_key="k"),
    ]


def test_no_write_is_applied_again(target, tmp_path):
    source = f"sqlite:{tmp_path / 'source.sqlite'}"
    with redfence.local(store=source) as rf:
        assert repeatable_calls(rf) == [1, {"a": 1, "b": 1}, 1, 1]
    memory("export", tmp_path / "dump", "--store", source)
    memory("import", tmp_path / "dump", "--store", target)
    with redfence.local(store=target) as rf:
        assert repeatable_calls(rf) == [1, {"a": 1, "b": 1}, 1, 0]
        with pytest.raises(redfence.Rejected, match="different request"):
            rf.memory.write("plain", "other", idempotency_key="k")
        assert {item.version for item in rf.memory.search()} == {1}


def test_the_empty_receipt_of_an_earlier_release_counts(target, tmp_path):
    source = f"sqlite:{tmp_path / 'source.sqlite'}"
    dump = tmp_path / "dump"
    with redfence.local(store=source) as rf:
        rf.memory.write("paid", 1, expected=0, idempotency_key="k")
    memory("export", dump, "--store", source)
    records = [json.loads(line) for line in dump.read_bytes().splitlines()]
    [receipt] = [record for record in records if "writes/" in record.get("key", "")]
    receipt["text"] = ""
    dump.write_text("".join(json.dumps(record) + "\n" for record in records))
    memory("import", dump, "--store", target)
    with redfence.local(store=target) as rf:
        assert rf.memory.update("paid", lambda count: count + 1, idempotency_key="k") == 1
