"""`redfence run` fences the memory commands of its script, and reports a lock that was broken."""

import os
import re
import subprocess
from pathlib import Path

import pytest
from support import LIMIT

import redfence

BINARY = str(redfence.server.binary())
INCREMENT = 'n=$("$BIN" memory get count); echo read; read go; "$BIN" memory put count $((n + $0))'


@pytest.fixture
def command(nodes, tmp_path):
    """Starts the program with lock nodes and a store whose key `count` is 0."""
    settings = {"BIN": BINARY, "REDFENCE_NODES": nodes, "REDFENCE_STORE": f"sqlite:{tmp_path / 'memory.sqlite'}"}

    def start(*arguments):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        return subprocess.Popen([BINARY, *arguments], env=os.environ | settings, text=True, **pipes)

    assert finish(start("memory", "put", "count", "0"))[0] == 0
    return start


def finish(process):
    output, errors = process.communicate("go\n", timeout=LIMIT)
    return process.returncode, output, errors


def paused(command, *arguments):
    process = command(*arguments)
    assert process.stdout.readline() == "read\n"
    return process


@pytest.mark.parametrize("options", [[], ["--write"], ["--also", "other"], ["--leader"]])
def test_the_put_of_a_broken_run_is_refused(command, key, options):
    first = paused(command, "run", key, "--ttl=5m", *options, "--", "sh", "-c", INCREMENT, "1")
    assert finish(command("break", key, "--yes", "--reason=test"))[0] == 0
    assert finish(command("run", key, "--", "sh", "-c", INCREMENT, "100"))[0] == 0
    code, _, errors = finish(first)
    assert code == 79 and '"count" was not written' in errors
    assert finish(command("memory", "get", "count"))[1].strip() == "100"


@pytest.mark.parametrize(
    ("options", "prefix", "is_fenced"),
    [
        ([], "", True),
        (["--prefix=jobs/"], "", True),
        (["--permits=2"], "", False),
        (["--read"], "", False),
        ([], "unset REDFENCE_NODES; ", False),
        ([], "export REDFENCE_NODES=redis://127.0.0.1:1,redis://127.0.0.1:2,redis://127.0.0.1:3; ", False),
        ([], "export REDFENCE_NAMESPACE=other:; ", False),
    ],
)
def test_only_an_exclusive_run_of_the_same_lock_service_fences(command, key, options, prefix, is_fenced):
    script = paused(command, "run", key, *options, "--", "sh", "-c", prefix + INCREMENT, "1")
    assert finish(command("memory", "put", "count", "100"))[0] == 0
    assert finish(script)[0] == (79 if is_fenced else 0)
    assert finish(command("memory", "get", "count"))[1].strip() == ("100" if is_fenced else "1")


@pytest.mark.parametrize("inner", ["other", "other --permits=2"])
def test_a_nested_run_keeps_the_fence_of_the_keys_own_lock(command, inner):
    script = f'"$BIN" memory get count >&2; echo read; read go; "$BIN" run {inner} -- "$BIN" memory put count 1'
    outer = paused(command, "run", "count", "--", "sh", "-c", script)
    assert finish(command("memory", "put", "count", "100"))[0] == 0
    assert finish(outer)[0] == 79
    assert finish(command("memory", "get", "count"))[1].strip() == "100"


def test_the_script_of_the_readme_counts(tmp_path):
    readme = (Path(__file__).parents[2] / "crates/redfence-cli/README.md").read_text()
    [script] = [block for block in re.findall(r"```sh\n(.*?)```", readme, re.DOTALL) if "memory put count" in block]
    settings = {"PATH": f"{Path(BINARY).parent}:{os.environ['PATH']}", "HOME": str(tmp_path)}
    script += "redfence memory get count"
    done = subprocess.run(["sh", "-ec", script], env=settings, capture_output=True, text=True, timeout=LIMIT)
    assert (done.returncode, done.stdout.splitlines()[-1]) == (0, "1"), done.stderr


@pytest.mark.parametrize(
    ("options", "code"),
    [([], 79), (["--also", "another"], 79), (["--leader"], 79), (["--min-hold=20s"], 79), (["--on-lost=ignore"], 0)],
)
def test_a_break_just_before_the_end_is_reported(command, key, options, code):
    job = paused(command, "run", key, "--ttl=5m", *options, "--", "sh", "-c", "echo read; read go")
    assert finish(command("break", key, "--yes", "--reason=test"))[0] == 0
    assert finish(job)[0] == code
