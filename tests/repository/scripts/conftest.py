"""A machine that lacks every server. Its installers and cargo only record their calls."""

import shutil
import subprocess

import pytest
from harness.programs import CHECKOUT

UTILITIES = "awk bash cat cut dirname env fold grep ln mkdir mktemp rm sed sort tee touch true".split()


class Machine:
    def __init__(self, root):
        self.root = root
        self.calls = root / "calls"
        self.calls.touch()
        shutil.copytree(CHECKOUT / "scripts", root / "scripts")
        shutil.copy(CHECKOUT / "Cargo.toml", root)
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
        streams = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True}
        return subprocess.run(command, env=environment, start_new_session=True, **streams)

    def called(self, name):
        return [line for line in self.calls.read_text().splitlines() if line.startswith(f"{name} ")]


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)
