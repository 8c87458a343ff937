"""The release's CLI tests, run against the current binary, each in its own process."""

import os
import re
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from . import cli_build
from .results import Result, SetupError

WORKERS = 3

# Seconds after which a test is considered hung.
TIMEOUT = 600

# This test compares every file of expected output. Each file is run separately, so that an exception covers only one.
SNAPSHOTS = "help_errors_and_tables_read_as_committed"


class CliSuite:
    def __init__(self, checkout: Path, release: Path, binary: Path) -> None:
        self.folder = release / cli_build.CLI
        # Cargo sets these at run time too, and trycmd finds the binary by the second.
        self.env = {**os.environ, "CARGO_MANIFEST_DIR": str(self.folder), "CARGO_BIN_EXE_redfence": str(binary)}
        # The results are read as text.
        self.env.pop("CLICOLOR_FORCE", None)
        self.commands: dict[str, list[str]] = {}
        for name, program in cli_build.build(checkout, release, binary).items():
            listing = subprocess.check_output([program, "--list", "--format=terse"], cwd=self.folder, text=True)
            tests = re.findall(r"^(.+): test$", listing, re.MULTILINE)
            if not tests:
                raise SetupError(f"{program} lists no tests")
            for test in tests:
                command = [str(program), "--exact", test]
                if test != SNAPSHOTS:
                    self.commands[f"{name}::{test}"] = command
                    continue
                for file in sorted(self.folder.glob("tests/**/*.trycmd")):
                    self.commands[f"{name}::{test}[{file.name}]"] = [*command, f"trycmd=/{file.name}"]

    def run_all(self) -> dict[str, Result]:
        with ThreadPoolExecutor(WORKERS) as pool:
            return dict(zip(self.commands, pool.map(self.run_one, self.commands), strict=True))

    def run_one(self, test: str) -> Result:
        # A pipe would stay open for as long as any process that the test leaves behind.
        with tempfile.TemporaryFile("w+", errors="replace") as log:
            try:
                command, stdin = self.commands[test], subprocess.DEVNULL
                ran = subprocess.run(
                    command, cwd=self.folder, env=self.env, stdin=stdin, stdout=log, stderr=log, timeout=TIMEOUT
                )
            except subprocess.TimeoutExpired:
                log.seek(0)
                return Result("failed", f"still running after {TIMEOUT} s\n{log.read()}")
            log.seek(0)
            return parse(ran.returncode, log.read())


def parse(code: int, output: str) -> Result:
    """The result of a program that was asked to run one test."""
    # trycmd succeeds if it finds no file, or ignores a command because it cannot find the program.
    if SNAPSHOTS in output and set(re.findall(r"\.trycmd:\d+ \.\.\. (\w+)", output)) != {"ok"}:
        return Result("failed", output)
    if code == 0 and "ok. 1 passed;" in output:
        return Result("passed")
    if code == 0 and "; 1 ignored;" in output:
        return Result("skipped", "".join(re.findall(r"\.\.\. (ignored.*)", output)))
    return Result("failed", output)
