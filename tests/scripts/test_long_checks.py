"""`scripts/test long` runs the parts that are due, and records only real passes."""

import os
import subprocess
import sys

import pytest
from harness.programs import CHECKOUT

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the long checks need bash 4 and flock")

# What scripts/test does, with parts that run the file of their name if it exists.
RUNNER = """
set -euo pipefail
cd "$0"
. scripts/packages
. scripts/long
cd "$OLDPWD"
check() { echo "ran $1"; [ ! -e "$1.sh" ] || . "./$1.sh"; }
long_part one "a :!a/excluded" check one
long_part two-1 b check two-1
long_part two-2 b check two-2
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


@pytest.fixture
def root(tmp_path):
    for folder in ("a", "b", "tests"):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "file").touch()
    subprocess.run(["git", "init", "--quiet"], cwd=tmp_path, check=True)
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


def test_a_part_is_due_until_it_passes_and_again_when_an_input_changes(root):
    assert run(root, "--due two") == (0, "two-1 two-2")
    assert run(root, "--due") == (0, "one")
    (root / "a/excluded").touch()
    assert run(root, "--due") == (0, "")

    (root / "b/file").write_text("changed")
    states = [line.split()[:2] for line in long(root, "--list").stdout.splitlines()]
    assert states == [["one", "passed"], ["two-1", "due"], ["two-2", "due"]]
    assert run(root, "--due") == (0, "two-1 two-2")
    (root / "a/new.rs").touch()
    assert run(root, "--due") == (0, "one")
    (root / "a/new.rs").write_text("// A comment.\n")
    assert run(root, "--due") == (0, "")
    (root / "a/new.rs").rename(root / "a/renamed.rs")
    assert run(root, "--due") == (0, "one")
    assert run(root, "") == (0, "one two-1 two-2")


def test_checks_by_name_are_not_recorded_and_continue_after_a_failure(root):
    assert run(root, "both") == (0, "named one")
    (root / "named.sh").write_text("false")
    assert run(root, "both") == (1, "named one")
    assert not (root / "tests/long-passed.tsv").exists()


@pytest.mark.parametrize(
    ("behavior", "code"), [("false", 1), ("echo 'test result: ok. 0 passed; 0 failed'", 1), ("echo >>a/file", 0)]
)
def test_a_part_is_due_if_it_fails_runs_no_test_or_its_inputs_change_meanwhile(root, behavior, code):
    assert run(root, "one") == (0, "one")
    (root / "one.sh").write_text(behavior)
    assert run(root, "") == (code, "one two-1 two-2")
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


def test_nothing_runs_with_an_unknown_part_a_shortening_variable_or_a_missing_input(root):
    assert run(root, "one three") == (2, "")

    shortened = long(root, "one", REDFENCE_SIM_SEEDS="1")
    assert (shortened.returncode, shortened.stdout) == (2, "")
    assert "REDFENCE_SIM_SEEDS" in shortened.stderr

    (root / "b/file").unlink()
    assert run(root, "--due") == (1, "")
