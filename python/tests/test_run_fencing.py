"""`redfence run` fences the memory commands of its script, and reports a lock that was broken."""

import json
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
    ("options", "prefix", "is_protected"),
    [
        ([], "", True),
        (["--prefix=jobs/"], "", True),
        (["--permits=2"], "", False),
        (["--read"], "", False),
        ([], "unset REDFENCE_NODES; ", True),
        ([], "export REDFENCE_NODES=redis://127.0.0.1:1,redis://127.0.0.1:2,redis://127.0.0.1:3; ", True),
        ([], "export REDFENCE_NAMESPACE=other:; ", True),
        ([], "unset REDFENCE_ENCLOSING_FENCES; ", False),
    ],
)
def test_every_exclusive_run_protects_what_it_has_read(command, key, options, prefix, is_protected):
    script = paused(command, "run", key, *options, "--", "sh", "-c", prefix + INCREMENT, "1")
    assert finish(command("memory", "put", "count", "100"))[0] == 0
    assert finish(script)[0] == (79 if is_protected else 0)
    assert finish(command("memory", "get", "count"))[1].strip() == ("100" if is_protected else "1")


@pytest.mark.parametrize(
    ("prefix", "code"), [("", 79), ("unset REDFENCE_NODES; ", 0), ("REDFENCE_NAMESPACE=other: ", 0)]
)
def test_only_a_run_of_the_same_lock_service_sends_its_token(command, key, prefix, code):
    script = f'echo read; read go; {prefix}"$BIN" memory put count 1; echo $?'
    first = paused(command, "run", key, "--ttl=5m", "--on-lost=ignore", "--", "sh", "-c", script)
    assert finish(command("break", key, "--yes", "--reason=test"))[0] == 0
    assert finish(command("run", key, "--", "sh", "-c", INCREMENT, "100"))[0] == 0
    assert finish(first)[1].split()[-1] == str(code)


# `memory` is a command of the run without its token, `rival` one outside the run, and `inner` one of a nested run.
FUNCTIONS = """
memory() { env -u REDFENCE_NODES "$BIN" memory "$@"; }
rival() { env -u REDFENCE_ENCLOSING_FENCES "$BIN" memory "$@"; }
inner() { "$BIN" run "$REDFENCE_RESOURCE/inner" -- env -u REDFENCE_NODES "$BIN" memory "$@"; }
"""
SCRIPTS = {
    "writes build on each other": ("memory get count; memory put count 1; memory put count 2", 0, "2"),
    "a later change": ("memory get count; memory put count 1; rival put count 100; memory put count 2", 79, "100"),
    "a second read": ("memory get count; rival put count 100; memory get count; memory put count 101", 0, "101"),
    "a refusal repeats": ("memory get count; rival put count 100; memory put count 1; memory put count 1", 79, "100"),
    "an unread key": ("memory put count 1; rival put count 100; memory put count 2", 0, "2"),
    "a missing value": ("rival forget count; memory get count; rival put count 100; memory put count 1", 79, "100"),
    "an expiry": (
        "rival put count 5 --ttl 300ms; memory get count; while rival get count; do :; done; memory put count 6", 0, "6"
    ),
    "an own conditional write": ("memory get count; memory put count 1 --if-version 1; memory put count 2", 0, "2"),
    "an own forget": ("memory get count; memory forget count; memory put count 1", 0, "1"),
    "a pipeline": ("memory get count | (cat; rival put count 100 >&2) | memory put count --file -", 79, "100"),
    "a hit": ("memory search; rival put count 100; memory put count 1", 79, "100"),
    "a hit replaces a hit": ("memory search; rival put count 100; memory search; memory put count 101", 0, "101"),
    "a hit keeps a read": ("memory get count; rival put count 100; memory search; memory put count 1", 79, "100"),
    "a hit replaces a refused read": (
        "memory get count; rival put count 100; memory put count 1; memory search; memory put count 101", 0, "101"
    ),
    "another store": ('memory put count 7 --store "$REDFENCE_STORE.2"; memory put count 8 --store "$REDFENCE_STORE.2"; '
                      'memory get count --store "$REDFENCE_STORE.2"; memory put count 1', 0, "1"),
    "another path of the file": (
        'memory get count; rival put count 100; cd "$(dirname "${REDFENCE_STORE#sqlite:}")"; '
        "memory put count 1 --store sqlite:memory.sqlite", 79, "100"
    ),
    "an inner read": ("inner get count; rival put count 100; memory put count 1", 79, "100"),
    "an inner write": ("memory get count; rival put count 100; inner put count 1", 79, "100"),
    "no directory": ('rm -r "$(dirname "$REDFENCE_STATE_FILE")"; memory get count && memory put count 1', 78, "0"),
}


@pytest.mark.parametrize(("script", "code", "count"), SCRIPTS.values(), ids=SCRIPTS)
def test_a_run_remembers_its_reads(command, key, script, code, count):
    ended = finish(command("run", key, "--", "sh", "-c", FUNCTIONS + script))
    assert ended[0] == code, ended
    assert finish(command("memory", "get", "count"))[1].strip() == count


@pytest.mark.parametrize("reads", [True, False])
def test_a_put_keeps_the_expiry_and_the_embeddings_of_a_value_that_was_read(command, key, reads):
    assert finish(command("memory", "put", "fact", "1", "--ttl=1h", "--embedding=[1,0]"))[0] == 0
    script = ('"$BIN" memory get fact; ' if reads else "") + '"$BIN" memory put fact 2'
    assert finish(command("run", key, "--", "sh", "-c", script))[0] == 0
    entry = json.loads(finish(command("memory", "get", "fact", "--json"))[1])
    assert (entry["text"], "expires_at_ms" in entry, "embeddings" in entry) == ("2", reads, reads)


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
