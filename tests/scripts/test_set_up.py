"""`scripts/test` on a machine that lacks every server. Its installers and cargo only record their calls."""

import shutil
import subprocess

import pytest
from harness.programs import CHECKOUT

UTILITIES = "awk bash cat cut dirname env fold grep mkdir mktemp rm sed tee touch true".split()


class Machine:
    def __init__(self, root):
        self.root = root
        self.calls = root / "calls"
        self.calls.touch()
        shutil.copytree(CHECKOUT / "scripts", root / "scripts")
        (root / "bin").mkdir()
        for name in UTILITIES:
            (root / "bin" / name).symlink_to(shutil.which(name))
        self.add("id", "echo 54321")
        self.add("cargo")
        self.add("sudo")

    def add(self, name, body=""):
        program = self.root / "bin" / name
        program.write_text(f'#!/bin/sh\necho "{name} $*" >>"{self.calls}"\n{body}\n')
        program.chmod(0o755)

    def test(self, *arguments, **variables):
        command = [self.root / "scripts/test", *arguments]
        environment = {"PATH": self.root / "bin", **variables}
        return subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)

    def called(self, name):
        return [line for line in self.calls.read_text().splitlines() if line.startswith(f"{name} ")]


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


@pytest.mark.parametrize("installer", ["dnf", "brew"])
def test_what_is_missing_is_skipped_by_name_with_its_command(machine, installer):
    machine.add(installer)
    done = machine.test()
    assert done.returncode == 0, done.stderr
    assert any("Redis:" in line and f"{installer} install redis" in line for line in done.stdout.splitlines())
    assert machine.called("cargo nextest run")
    assert machine.called("sudo") + machine.called(installer) == []


def test_chromium_is_found_under_another_name(machine):
    assert "Chromium" in machine.test().stdout
    machine.add("chromium-browser")
    assert "Chromium" not in machine.test().stdout


def test_the_chaos_report_comes_from_one_process(machine):
    assert machine.test("--only", "rust", REDFENCE_CHAOS_JSON="report.json").returncode == 0
    assert machine.called("cargo test")[-1].endswith("--test chaos")


def test_a_failed_test_fails_the_run(machine):
    machine.add("cargo", '[ "$2" != run ]')
    done = machine.test()
    assert done.returncode == 1
    assert "== rust: FAILED" in done.stdout


def test_a_filter_that_matches_no_test_is_an_error(machine):
    machine.add("cargo", "echo running 0 tests")
    assert machine.test("qiuck").returncode == 1
    machine.add("cargo", "echo running 0 tests; echo running 1 test")
    assert machine.test("one_seed").returncode == 0


@pytest.mark.parametrize("command", ["long", "protocol", "--only"])
def test_a_wrong_argument_is_refused_before_the_set_up(machine, command):
    machine.add("apt-get")
    machine.add("dpkg-deb")
    assert machine.test(command, "nope").returncode == 2
    assert not machine.called("apt-get")


def test_nothing_is_skipped_if_every_program_is_required(machine):
    done = machine.test(REDFENCE_REQUIRE_LIVE="1")
    assert done.returncode == 1
    assert "etcd:" in done.stderr
    assert not machine.called("cargo")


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
