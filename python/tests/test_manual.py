"""The first examples of the manual's pages, run from their own text against servers that the tests start."""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from harness.programs import CHECKOUT, require
from harness.servers import Backend, Node, free_port
from stdio_agent import Agent
from support import LIMIT, eventually

import redfence
from redfence.server import binary


def blocks(page, language):
    return re.findall(rf"^```{language}\n(.*?)^```", (CHECKOUT / page).read_text(), re.DOTALL | re.MULTILINE)


def example(page, language, containing="", replacing=None):
    """The first matching block of a page. Each text to replace must occur, so that no address of the page is used."""
    return localize(next(block for block in blocks(page, language) if containing in block), replacing or {})


def localize(text, replacing):
    for documented, own in replacing.items():
        assert documented in text, f"{documented} is not in {text}"
        text = text.replace(documented, str(own))
    return text


def shell(script):
    return subprocess.check_output(["bash", "-ec", script], text=True, timeout=LIMIT)


def accepts(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def running(*command, port=None, **options):
    """A process group that ends with the block. The block starts once `port` accepts connections."""
    with subprocess.Popen([str(word) for word in command], start_new_session=True, **options) as process:
        try:
            if port:
                eventually(lambda: process.poll() is not None or accepts(port))
                assert process.poll() is None, f"{command} has ended"
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@pytest.fixture(autouse=True)
def user(tmp_path, monkeypatch):
    """An empty home and working directory, with `redfence` on the path."""
    for variable, folder in ("CARGO_HOME", ".cargo"), ("RUSTUP_HOME", ".rustup"):
        monkeypatch.setenv(variable, os.environ.get(variable, str(Path.home() / folder)))
    for variable in "HOME", "XDG_STATE_HOME", "XDG_DATA_HOME":
        monkeypatch.setenv(variable, str(tmp_path))
    monkeypatch.setenv("PATH", f"{Path(binary()).parent}{os.pathsep}{os.environ['PATH']}")
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def sentinel(stack):
    """The port of a Sentinel that watches a primary with one replica."""
    require("redis-cli")
    primary = Node(stack)
    primary.add_replica()
    return primary.sentinel(stack, "mymaster").port


@contextmanager
def serving(page, replacing):
    """Runs a page's first shell block, which ends with `redfence serve`, and connects to that server."""
    port = free_port()
    script = example(page, "sh", "", {**replacing, "redfence serve": f"redfence serve --listen 127.0.0.1:{port}"})
    with running("bash", "-ec", script, port=port), redfence.Client(f"http://127.0.0.1:{port}") as rf:
        yield rf


def test_install_creates_a_project_with_the_features_of_the_first_guides(tmp_path):
    require("cargo")
    script = example("docs/install.md", "sh", "cargo new", {"../notes": tmp_path / "notes"})
    subprocess.run(["bash", "-ec", script], cwd=CHECKOUT, env={**os.environ, "CARGO_NET_OFFLINE": "true"}, check=True)
    [package] = json.loads(shell("cd notes && cargo metadata --no-deps --offline --format-version 1"))["packages"]
    features = {dependency["name"]: set(dependency["features"]) for dependency in package["dependencies"]}
    assert features == {"redfence": {"embedded", "sqlite"}, "tokio": {"macros", "rt-multi-thread"}}


def test_install_counts_the_runs_of_its_python_program():
    command = [sys.executable, "-W", "error", "-c", example("docs/install.md", "python")]
    assert [subprocess.check_output(command, text=True, timeout=LIMIT) for _ in range(2)] == ["1\n", "2\n"]


def test_install_takes_a_lock_on_its_trial_nodes():
    ports = {"7001 7002 7003": "{0} {1} {2}", ":7001,": ":{0},", ":7002,": ":{1},", ":7003\n": ":{2}\n"}
    own = [free_port() for _ in range(3)]
    script = example("docs/install.md", "sh", "redfence node", {old: new.format(*own) for old, new in ports.items()})
    again = script.splitlines()[-1]
    with running("bash", "-ec", f"{script}{again}\nkill $(jobs -p)", stdout=subprocess.PIPE, text=True) as process:
        printed, _ = process.communicate(timeout=LIMIT)
    first, second = map(int, re.findall(r"(?m)^\d+$", printed))
    assert process.returncode == 0 and first < second


def test_waiting_has_a_crontab_that_runs_its_job_once(nodes, tmp_path):
    Path("redfence").symlink_to(binary())
    Path("backup.sh").write_text("#!/bin/sh\necho ran >>log\n")
    Path("backup.sh").chmod(0o755)
    listed = "redis://10.0.0.1:6379,redis://10.0.0.2:6379,redis://10.0.0.3:6379"
    crontab = example("docs/guides/locks.md", "crontab", "", {listed: nodes, "/usr/local/bin": tmp_path})
    *variables, job = crontab.splitlines()
    cron = ["env", "-i", f"HOME={tmp_path}", *variables, "/bin/sh", "-c", job.split(" ", 5)[5]]
    with running(*cron):
        eventually(lambda: Path("log").exists() and Path("log").read_text())
        late = subprocess.run(cron, capture_output=True, text=True, timeout=LIMIT)
    # Other tests use these nodes, and the minimum hold outlasts the process.
    shell(f"redfence break backup --yes --reason test --nodes {nodes}")
    assert (late.returncode, late.stdout, late.stderr, Path("log").read_text()) == (0, "", "", "ran\n")


@pytest.mark.parametrize("guide", ["locks", "primitives", "memory"])
def test_the_python_blocks_of_a_guide_print_what_their_comments_say(guide):
    program = "\n".join(blocks(f"docs/guides/{guide}.md", "python"))
    printed = subprocess.check_output([sys.executable, "-W", "error", "-c", program], text=True, timeout=LIMIT)
    comments = re.findall(r"(?m)^ *print\(.*\)(?:  # (.*))?$", program)
    assert comments, "the guide prints nothing"
    for line, comment in zip(printed.splitlines(), comments, strict=True):
        assert not comment or line == comment


def test_the_python_reference_updates_and_locks():
    script = example("python/README.md", "python") + 'print(rf.memory.get("visits"), rf.memory.get("plan"))'
    assert subprocess.check_output([sys.executable, "-c", script], text=True, timeout=LIMIT) == "1 ['next step']\n"


@pytest.mark.parametrize("backend", ["redis", "postgres", "etcd", "zookeeper"])
def test_backends_prints_a_token_on_each_back_end(backend, stack):
    lines = example("docs/backends.md", "sh").splitlines()
    commands = {re.search(r"(\w+)://", line)[1]: line for line in lines}
    assert list(commands) == ["redis", "postgres", "etcd", "zookeeper"]
    command = re.sub(r"\w+://\S+", Backend(stack, backend).url, commands[backend])
    assert int(shell(command)) < int(shell(command))


def test_postgres_serves_locks_and_memory_from_one_url(stack):
    postgres = Backend(stack, "durable-postgres").url
    with serving("docs/operations/postgres.md", {"postgres://app@db/agents": postgres}) as rf, rf.lock("plan") as lease:
        rf.memory.write("plan", "draft", lease=lease)
        assert json.loads(shell(f"redfence status plan --json --backend {postgres}"))["state"] == "held"
    assert json.loads(shell(f"redfence memory get plan --store '{postgres}?schema=memory'")) == "draft"


def test_deployments_serves_from_a_sentinel_group_whose_setting_passes_doctor(sentinel):
    with serving("docs/deployments.md", {"10.0.0.1,10.0.0.2,10.0.0.3": f"127.0.0.1:{sentinel}"}) as rf:
        rf.memory.update("visits", lambda _: 1, lock=True)
    url = f"redis+sentinel://127.0.0.1:{sentinel}/mymaster"
    assert json.loads(shell(f"redfence memory get visits --store {url}")) == 1

    doctor = f"redfence doctor --ttl 10s --json --nodes {url} || [ $? = 1 ]"
    assert "failover-time" in shell(doctor)
    setting = example("docs/deployments.md", "text", "SENTINEL SET")
    assert shell(f"redis-cli -p {sentinel} {setting}") == "OK\n"
    assert "failover-time" not in shell(doctor)
    # doctor applies one rule to the detection times of both.
    assert example("docs/deployments.md", "text", "cluster-node-timeout").split()[-1] == setting.split()[-1]


def test_stores_reads_what_it_wrote():
    assert shell(example("docs/operations/stores.md", "sh")).splitlines()[-1] == "first draft"
    assert Path("agents.db").exists()


def test_mcp_configures_agents_that_share_tasks_and_budgets():
    server = json.loads(example("docs/reference/mcp.md", "json"))["mcpServers"]["redfence"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with redfence.shared("my-app") as rf, running(server["command"], *server["args"], **pipes) as process:
        rf.tasks("jobs").add("report", "sales")
        rf.budget("tokens").open(100)
        model = Agent(process)
        assert model.call("task_claim", queue="jobs")["task"] == "report"
        model.call("budget_reserve", budget="tokens", amount=30)
        assert rf.budget("tokens").account().available == 70
        model.call("lock_acquire", resource="plan", purpose="to edit it")
        assert rf.try_acquire("plan") is None


def test_security_limits_a_client_to_its_prefix_and_rights(monkeypatch):
    token, port = os.urandom(16).hex(), free_port()
    Path("tokens.json").write_text(example("docs/operations/security.md", "json", "", {"SECRET": token}))
    monkeypatch.setenv("REDFENCE_AUTH_TOKEN", token)
    server = [binary(), "serve", "--embedded", 3, "--tokens", "tokens.json", "--listen", f"127.0.0.1:{port}"]
    with running(*server, port=port), redfence.Client(f"http://127.0.0.1:{port}") as rf:
        with rf.lock("threads/42") as lease:
            assert rf.memory.read("threads/42", lease=lease).value is None
        with pytest.raises(redfence.Rejected):
            rf.memory.write("threads/42", "draft")
        with pytest.raises(redfence.Rejected):
            rf.acquire("accounts/1")


def test_metrics_are_served_while_the_command_runs(nodes, monkeypatch):
    address = f"127.0.0.1:{free_port()}"
    Path("backup.sh").write_text(f"#!/bin/sh\nexec {require('curl')} -sS --noproxy '*' http://{address}/metrics\n")
    Path("backup.sh").chmod(0o755)
    monkeypatch.setenv("REDFENCE_NODES", nodes)
    script = example("docs/operations/monitoring.md", "sh", "", {"127.0.0.1:9464": address})
    assert 'outcome="acquired"' in shell(script)


def test_upgrading_moves_old_tasks_to_the_queue_with_the_longest_name():
    old_task = json.dumps({"payload": [112], "claims": 0, "holder": None})
    for key in "mail/a", "mail/failed/b":
        shell(f"redfence memory put {key} '{old_task}' --store sqlite:agents.db")
    shell(example("docs/upgrading.md", "sh", "migrate-queue"))
    assert "mail/" not in shell("redfence memory list --prefix mail/ --store sqlite:agents.db")
    with redfence.shared(store=f"sqlite:{Path('agents.db').resolve()}") as rf:
        assert [rf.tasks(queue).open_tasks() for queue in ("mail", "mail/failed")] == [1, 1]


def test_the_examples_of_files_add_to_one_file(tmp_path):
    require("jq")
    program = example("docs/guides/files.md", "python", "update_file")
    subprocess.run([sys.executable, "-c", program], check=True, timeout=LIMIT)
    shell(example("docs/guides/files.md", "sh"))
    notes = "The client prefers tea.\nThe deadline is Friday.\n"
    assert (tmp_path / "MEMORY.md").read_text() == "# Memory\n" + notes
    assert json.loads((tmp_path / "todo.json").read_text()) == ["write tests", "review"]


def test_the_shells_update_counts_again_after_an_expiry():
    require("jq")
    update = example("docs/guides/memory.md", "sh", "--if-absent")
    with redfence.shared("my-app") as rf:
        shell(update * 2)
        assert rf.memory.get("visits") == 2
        rf.memory.write("visits", 7, ttl=0.01)
        eventually(lambda: rf.memory.get("visits") is None)
        shell(update)
        assert rf.memory.get("visits") == 1


def test_the_shells_update_keeps_a_value_that_is_no_number():
    require("jq")
    update = example("docs/guides/memory.md", "sh", "--if-absent")
    with redfence.shared("my-app") as rf:
        rf.memory.write("visits", "many")
        shell(f"set +e\n{update}\ntrue")
        assert rf.memory.get("visits") == "many"
