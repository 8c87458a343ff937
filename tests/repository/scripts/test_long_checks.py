"""`scripts/test long` runs the parts that are due, and records only real passes."""

import os
import subprocess
import sys

import pytest
from harness.programs import CHECKOUT

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the long checks need bash 4")

# What scripts/test does, with parts that run the file of their name if it exists.
RUNNER = """
set -euo pipefail
cd "$0"
. scripts/packages
. scripts/results
cd "$OLDPWD"
. "$0/scripts/long"
check() { echo "ran $1"; [ ! -e "$1.sh" ] || . "./$1.sh"; }
long_part one check one
long_part two-1 check two-1
long_part two-2 check two-2
long_check named check named
long_check both long_all named one
long_parse "$@"
long_choose
[ -z "$long_listing" ] || { long_list; exit; }
long_check_environment
logs=$(mktemp -d -p .)
long_run
[ ! -e "$logs/failed" ]
"""


def git(root, *arguments):
    identity = ["-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
    done = subprocess.run(["git", *identity, *arguments], cwd=root, check=True, capture_output=True, text=True)
    return done.stdout.strip()


def commit(root, version):
    """Commits a manifest with this version, and returns the commit."""
    (root / "Cargo.toml").write_text(f'[workspace.package]\nversion = "{version}"\n')
    git(root, "add", "Cargo.toml")
    git(root, "commit", "--allow-empty", "--message", "Set the version")
    return git(root, "rev-parse", "--short=8", "HEAD")


@pytest.fixture
def root(tmp_path):
    git(tmp_path, "init")
    commit(tmp_path, "1.0.0")
    return tmp_path


def long(root, arguments, **variables):
    command = ["bash", "-c", RUNNER, CHECKOUT, *arguments.split()]
    environment = {"PATH": os.environ["PATH"], **variables}
    return subprocess.run(command, cwd=root, env=environment, capture_output=True, text=True)


def run(root, arguments):
    """The exit code, and the parts that ran."""
    done = long(root, arguments)
    ran = [line.removeprefix("ran ") for line in done.stdout.splitlines() if line.startswith("ran ")]
    return done.returncode, " ".join(ran)


def test_a_part_is_due_once_for_each_version(root):
    first = commit(root, "1.0.0")
    assert run(root, "--due two") == (0, "two-1 two-2")
    assert (root / "target/long/1.0.0/two-1").read_text() == f"{first}\n"
    states = [line.split(maxsplit=1) for line in long(root, "--list").stdout.splitlines()]
    assert states == [["one", "due"], ["two-1", f"passed at {first}"], ["two-2", f"passed at {first}"]]

    commit(root, "1.0.0")
    assert run(root, "--due") == (0, "one")
    assert run(root, "--due") == (0, "")
    assert run(root, "") == (0, "one two-1 two-2")

    commit(root, "1.1.0")
    assert run(root, "--due") == (0, "one two-1 two-2")


def test_a_pass_with_uncommitted_changes_says_so(root):
    with (root / "Cargo.toml").open("a") as manifest:
        manifest.write("# A change.\n")
    assert run(root, "one") == (0, "one")
    assert (root / "target/long/1.0.0/one").read_text().endswith("-dirty\n")


def test_checks_by_name_are_not_recorded_and_continue_after_a_failure(root):
    assert run(root, "both") == (0, "named one")
    (root / "named.sh").write_text("false")
    assert run(root, "both") == (1, "named one")
    assert list((root / "target/long/1.0.0").iterdir()) == []


@pytest.mark.parametrize("behavior", ["false", "echo 'test result: ok. 0 passed; 0 failed'"])
def test_a_part_is_due_again_if_it_fails_or_runs_no_test(root, behavior):
    assert run(root, "one") == (0, "one")
    (root / "one.sh").write_text(behavior)
    assert run(root, "") == (1, "one two-1 two-2")
    (root / "one.sh").unlink()
    assert run(root, "--due") == (0, "one")


def test_a_crate_may_have_no_examples_but_the_next_program_must_run_a_test(root):
    nothing = "echo 'test result: ok. 0 passed; 0 failed'\n"
    no_examples = f"echo '   Doc-tests crate' >&2\n{nothing}"
    (root / "one.sh").write_text(no_examples)
    assert run(root, "one") == (0, "one")
    (root / "one.sh").write_text(no_examples + nothing)
    assert run(root, "one") == (1, "one")


def test_an_interrupted_run_continues_with_the_interrupted_part(root):
    (root / "two-1.sh").write_text("kill -TERM $$")
    assert run(root, "--due") == (143, "one two-1")
    (root / "two-1.sh").unlink()
    assert run(root, "--due") == (0, "two-1 two-2")


def test_nothing_runs_with_an_unknown_part_or_a_shortening_variable(root):
    assert run(root, "one three") == (2, "")

    shortened = long(root, "one", REDFENCE_SIM_SEEDS="1")
    assert (shortened.returncode, shortened.stdout) == (2, "")
    assert "REDFENCE_SIM_SEEDS" in shortened.stderr
