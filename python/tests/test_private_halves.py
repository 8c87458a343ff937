"""A client refuses the locks or the memory that the program's other processes would not share."""

import re
import subprocess
import sys

import pytest
from stdio_agent import agent
from support import LIMIT

import redfence
from redfence.server import binary

pytestmark = pytest.mark.filterwarnings("error::redfence.SharingWarning")


def cli(*arguments):
    return subprocess.run([binary(), *arguments], capture_output=True, text=True, timeout=LIMIT, check=False)


def test_nodes_without_a_store_give_only_locks(nodes, tmp_path, key):
    with redfence.shared(directory=tmp_path) as rf:
        rf.memory.write("k", 1)
    with redfence.shared(directory=tmp_path, nodes=nodes) as rf, rf.lock(key):
        for call in lambda: rf.memory.get("k"), lambda: rf.tasks("q").add("t"), lambda: rf.budget("b").open(1):
            with pytest.raises(redfence.Rejected, match="store=") as refusal:
                call()
    store = re.search("'(sqlite:.*?)'", str(refusal.value))[1]
    with redfence.shared(directory=tmp_path, nodes=nodes, store=store) as rf:
        assert rf.memory.get("k") == 1

    options = [f"--shared={tmp_path}", f"--nodes={nodes}"]
    assert store in cli("memory", "get", "k", *options).stderr
    with agent(*options) as model:
        assert store in model.call("memory_read", key="k")["hint"]
        assert model.call("lock_status", resource=key)["state"] == "free"


def test_a_remote_store_without_nodes_gives_only_memory(redis_store, tmp_path, key, monkeypatch):
    monkeypatch.setenv("REDFENCE_STORE", redis_store)
    with redfence.shared(directory=tmp_path) as rf, agent(f"--shared={tmp_path}") as model:
        assert rf.memory.update(key, lambda _: 1) == 1
        for call in lambda: rf.acquire(key), lambda: rf.memory.update(key, abs, lock=True):
            with pytest.raises(redfence.Rejected, match='nodes="local"'):
                call()
        assert model.call("memory_read", key=key)["value"] == "1"
        assert "--nodes local" in model.call("lock_acquire", resource=key, purpose="test")["hint"]
        run = ["run", key, f"--shared={tmp_path}", "--nowait"]
        assert "--nodes local" in cli(*run, "--", "true").stderr
        with redfence.shared(directory=tmp_path, nodes="local") as chosen, chosen.lock(key):
            assert cli(*run, "--nodes=local", "--", "true").returncode == 75


@pytest.mark.parametrize("is_path", [False, True])
def test_shared_follows_its_variable_unless_the_default_has_data(tmp_path, monkeypatch, is_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("REDFENCE_SHARED", str(tmp_path / "team") if is_path else "team")
    with redfence.shared("default") as default, redfence.shared() as rf, rf.lock("report"):
        assert cli("run", "report", "--nowait", "--", "true").returncode == 75
        assert not default.locked("report")
        default.memory.write("k", 1)
        with pytest.raises(redfence.Rejected, match=r'team"\).*shared\("default"\)'):
            redfence.shared()


POOL = """
import multiprocessing, sys, redfence
rf = redfence.local()

def count(_):
    rf.memory.update("n", lambda n: (n or 0) + 1)

if __name__ == "__main__":
    with multiprocessing.get_context(sys.argv[1]).Pool(1) as pool:
        assert pool.map(abs, [-1]) == [1]
        try:
            pool.map(count, [0])
        except redfence.Rejected as error:
            print(error)
    count(0)
"""


@pytest.mark.parametrize("method", ["spawn", "forkserver"])
def test_a_private_client_in_a_pools_process_raises_at_its_first_call(tmp_path, method):
    (tmp_path / "pool.py").write_text(POOL)
    assert "redfence.shared" in subprocess.check_output(
        [sys.executable, tmp_path / "pool.py", method], text=True, timeout=LIMIT
    )
