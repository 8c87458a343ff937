"""Four programs that append lines to one file, each with the faults of `file_faults.c`."""

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from harness.programs import built
from stdio_agent import Agent
from support import eventually

from redfence.server import binary

KINDS = ["rust", "python", "shell", "mcp"]
STEPS = ["read", "create", "list", "write", "sync-file", "compare", "rename", "sync-directory"]

PYTHON = """
import sys, redfence
with redfence.shared(directory=sys.argv[1]) as rf:
    for line in sys.stdin:
        try:
            rf.update_file(sys.argv[2], lambda text: (text or "") + line, ttl=1)
            print("ok", flush=True)
        except (OSError, redfence.RedfenceError) as error:
            print(error, flush=True)
"""

SHELL = """
while read -r line; do
    error=$("$0" edit "$2" --shared "$1" --ttl 1s -- sh -c 'cat && echo "$0"' "$line" 2>&1) && error=ok
    echo $error
done
"""


class FileWriter:
    """One of the programs. It ends with `stack`."""

    def __init__(self, stack, kind, shared, file, library, **variables):
        self.kind = kind
        self._file = file
        self._faults = library.parent / kind
        command = {
            "rust": [built("redfence-contract"), "append", f"unix://{shared}/node.socket", file],
            "python": [sys.executable, "-c", PYTHON, shared, file],
            "shell": ["sh", "-c", SHELL, binary(), shared, file],
            "mcp": [binary(), "mcp", f"--shared={shared}", f"--project={file.parent}", "--ttl=1s", "--allow-path=."],
        }[kind]
        faults = {"LD_PRELOAD": str(library), "FILE_FAULTS": str(self._faults), "FILE_TARGET": str(file)}
        environment = {**os.environ, **faults, **variables}
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=environment)
        stack.callback(self._end)
        self._agent = Agent(self._process) if kind == "mcp" else None

    def append(self, line):
        """Returns "ok" or the error."""
        if self._agent:
            result = self._agent.call("file_edit", path=self._file.name, append=line)
            return "ok" if result.get("outcome") == "written" else result["hint"]
        print(line, file=self._process.stdin, flush=True)
        return self._process.stdout.readline().strip()

    def arm(self, fault, step):
        marker = Path(f"{self._faults}-{fault}-{step}")
        marker.touch()
        return marker

    def wait_until_stopped(self, marker):
        """Returns the PID."""
        eventually(lambda: not marker.exists())
        pid = int(Path(f"{self._faults}-pid").read_text())
        eventually(lambda: "\nState:\tT" in Path(f"/proc/{pid}/status").read_text())
        return pid

    def _end(self):
        self._process.kill()
        with suppress(BrokenPipeError), self._process:
            pass
