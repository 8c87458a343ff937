"""`scripts/coverage`, with stand-ins for the gate and for LLVM's tools."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

SCRIPTS = Path(__file__).parents[3] / "scripts"


def program(path, body):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(0o755)


@pytest.mark.parametrize(
    ("arguments", "percent", "ran", "code"),
    [([], 85, "all", 0), ([], 84, "all", 1), (["quick"], 10, "quick", 0)],
)
def test_only_the_whole_gate_is_held_to_the_floor(tmp_path, arguments, percent, ran, code):
    shutil.copytree(SCRIPTS, tmp_path / "scripts")
    (tmp_path / "lib").mkdir()
    program(tmp_path / "scripts/test", 'echo "ran $*"')
    program(tmp_path / "bin/rustc", f'[ "$1" = -vV ] && echo "LLVM version: 23.1.5" || echo {tmp_path}/lib')
    program(tmp_path / "bin/llvm-profdata", "true")
    program(tmp_path / "bin/llvm-cov", f'echo "LLVM version 23"; echo "TOTAL 100 15 {percent}.00%"')
    environment = {**os.environ, "PATH": f"{tmp_path}/bin:{os.environ['PATH']}"}
    result = subprocess.run([tmp_path / "scripts/coverage", *arguments], env=environment, capture_output=True)
    assert (result.stdout.splitlines()[0].decode(), result.returncode) == (f"ran {ran}", code)
