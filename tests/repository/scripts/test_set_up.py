"""What `scripts/test` sets up, runs and skips."""

import shutil

import pytest

# The environments that it makes have a pip that cannot download.
PYTHON_WITHOUT_NETWORK = f"""case "$*" in
    *realpath*) echo "$0" ;;
    "-m venv"*) for last; do :; done; mkdir -p "$last/bin"; ln -s {shutil.which("false")} "$last/bin/pip" ;;
esac"""


def test_the_plain_command_sets_up_only_redis_and_z3(machine):
    for program in ["apt-get", "dpkg-deb", "python3", "node", "npm"]:
        machine.add(program)
    machine.test()
    downloads = [call.split(" download ")[1].split() for call in machine.called("apt-get") if " download " in call]
    assert downloads == [["redis-server", "redis-tools", "patchelf"], ["z3", "patchelf"]]
    assert machine.called("python3") + machine.called("npm") + machine.called("cargo nextest") == []


def test_the_gate_runs_the_plain_command_first_and_then_one_kind_of_test_at_a_time(machine):
    machine.add("z3")
    machine.test()
    plain = machine.called("cargo test")
    assert plain == ["cargo test --no-fail-fast", "cargo test --no-fail-fast --test proof -- --quiet"]

    machine.calls.write_text("")
    output = machine.test("all").stdout.partition("== results")[0]
    assert machine.called("cargo test")[:2] == plain
    parts = ["cargo-test", "proof", "build", "compute", "real-time", "shared", "doc", "pytest"]
    begins_and_ends = [line.split()[1] for line in output.splitlines() if line.startswith("== ")]
    assert begins_and_ends == [mark for part in parts for mark in (part, f"{part}:")]


@pytest.mark.parametrize("installer", ["dnf", "brew"])
def test_what_is_missing_is_skipped_by_name_with_its_command(machine, installer):
    machine.add(installer)
    done = machine.test("all")
    assert done.returncode == 0, done.stderr
    assert any("Redis:" in line and f"{installer} install redis" in line for line in done.stdout.splitlines())
    assert machine.called("cargo nextest run")
    assert machine.called("sudo") + machine.called(installer) == []


def test_chromium_is_found_under_another_name(machine):
    assert "Chromium" in machine.test("all").stdout
    machine.add("chromium-browser")
    assert "Chromium" not in machine.test("all").stdout


def test_the_chaos_report_comes_from_one_process(machine):
    assert machine.test("--only", "rust", REDFENCE_CHAOS_JSON="report.json").returncode == 0
    assert machine.called("cargo test")[-1].endswith("--test chaos")


def test_a_failed_test_fails_the_run(machine):
    machine.add("cargo", '[ "$2" != run ]')
    done = machine.test("all")
    assert done.returncode == 1
    assert "== compute: FAILED" in done.stdout
    assert "== doc: ok" in done.stdout


def test_a_filter_that_matches_no_test_is_an_error(machine):
    machine.add("cargo", "echo running 0 tests")
    assert machine.test("qiuck").returncode == 1
    machine.add("cargo", "echo running 0 tests; echo running 1 test")
    assert machine.test("one_seed").returncode == 0


@pytest.mark.parametrize("command", ["all", "long", "protocol", "--only"])
def test_a_wrong_argument_is_refused_before_the_set_up(machine, command):
    machine.add("apt-get")
    machine.add("dpkg-deb")
    assert machine.test(command, "nope").returncode == 2
    assert not machine.called("apt-get")


def test_nothing_is_skipped_if_every_program_is_required(machine):
    done = machine.test("all", REDFENCE_REQUIRE_LIVE="1")
    assert done.returncode == 1
    assert "etcd:" in done.stdout
    assert "== pytest: FAILED" in done.stdout
    assert "skipped in" not in done.stdout


def test_a_failed_download_is_an_error_and_only_the_explicit_option_installs(machine):
    machine.add("apt-get", 'case "$*" in *download*) exit 100 ;; esac')
    machine.add("dpkg-deb")
    assert machine.test().returncode == 1
    assert machine.test(REDFENCE_REQUIRE_LIVE="0").returncode == 0
    installations = [call for call in machine.called("apt-get") if " install " in call]
    assert installations and all("--simulate" in call for call in installations)
    assert not machine.called("sudo")

    machine.test("--install-only")
    assert any(" install " in call and "redis-server" in call for call in machine.called("sudo"))


def test_after_a_failed_download_the_other_steps_and_tests_run(machine):
    machine.add("apt-get", "exit 100")
    machine.add("dpkg-deb")
    machine.add("python3", PYTHON_WITHOUT_NETWORK)
    done = machine.test("all")
    assert done.returncode == 1
    for failed in ["redis-server", "z3", "the Python packages", "the other Python clients"]:
        assert f"{failed} could not be installed" in done.stdout
    for part in ["cargo-test", "compute", "real-time", "shared", "doc"]:
        assert f"== {part}: ok" in done.stdout


def test_an_interrupt_that_an_installer_handles_ends_the_run(machine):
    machine.add("cargo", """case $1 in install) trap '' INT; kill -INT 0; exit 1 ;; nextest) exit 1 ;; esac""")
    assert machine.test("all").returncode != 0
    assert machine.called("cargo test") == []


def test_the_rust_tests_run_even_if_nextest_cannot_be_installed(machine):
    machine.add("cargo", '[ "$1" = test ]')
    done = machine.test("all")
    assert done.returncode == 1
    assert "cargo-nextest could not be installed" in done.stdout
    assert any(call.endswith("--lib --bins --test *") for call in machine.called("cargo test"))


@pytest.mark.parametrize(
    ("arguments", "part", "code"),
    [
        ("all", "pytest", 0),
        ("", "proof", 0),
        ("protocol", "whole-proof", 77),
        ("--only contract", "contract", 77),
        ("--only lint", "ruff", 77),
        ("--only lint", "tsc", 77),
    ],
)
def test_a_skipped_part_is_not_reported_as_ok(machine, arguments, part, code):
    machine.add("python3", PYTHON_WITHOUT_NETWORK)
    done = machine.test(*arguments.split(), REDFENCE_REQUIRE_LIVE="0")
    assert f"== {part}: skipped" in done.stdout
    assert f"== {part}: ok" not in done.stdout
    assert done.returncode == code


def test_named_tests_that_are_all_ignored_are_not_reported_as_ok(machine):
    machine.add("cargo", "echo running 2 tests; echo test result: ok. 0 passed, 0 failed, 2 ignored")
    done = machine.test("--test", "partitions_redis")
    assert "== cargo: skipped" in done.stdout
    assert done.returncode == 77
