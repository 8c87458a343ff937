"""Runs the redfence binary, isolated from the user's configuration."""

import json
import os
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

# Seconds after which a process is considered hung.
TIMEOUT = 300

# Keeps a stalled machine from looking like a failed node.
PATIENT = "--node-timeout=10s"


@dataclass
class Program:
    """A binary, and the scratch folder that serves as its working and home directory."""

    binary: Path
    folder: Path
    environment: dict[str, str] = field(default_factory=dict)

    @contextmanager
    def start(
        self, *args: str, stdout: int = subprocess.PIPE, stderr: int | None = None
    ) -> Iterator[subprocess.Popen[str]]:
        env = {"PATH": os.environ["PATH"], "HOME": str(self.folder), **self.environment}
        with subprocess.Popen(
            [self.binary, *args],
            cwd=self.folder,
            env=env,
            text=True,
            stdin=subprocess.PIPE,
            stdout=stdout,
            stderr=stderr,
        ) as process:
            watchdog = threading.Timer(TIMEOUT, process.kill)
            watchdog.start()
            try:
                yield process
            finally:
                watchdog.cancel()
                process.kill()

    def run(self, *args: str) -> tuple[int, str]:
        """The exit code and stdout."""
        with self.start(*args) as process:
            output, _ = process.communicate()
            return process.returncode, output


def next_document(process: subprocess.Popen[str]) -> Any:
    """Reads one JSON object, compact or indented, from a running process."""
    text = ""
    for line in process.stdout or ():
        text += line
        if line.endswith("}\n") and not line.startswith(" "):
            return json.loads(text)
    raise EOFError(f"{process.args!r} ended without a JSON document: {text!r}")
