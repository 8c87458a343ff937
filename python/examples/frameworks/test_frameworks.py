"""Runs the examples, and compares them with their guide. `scripts/test long frameworks` installs their needs."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).parent

# Runs a program, and refuses and reports every use of the network. The lock server is on a Unix socket.
OFFLINE = """
import os, runpy, socket, sys

def refuse(event, arguments):
    sends = event in ("socket.connect", "socket.sendto") and arguments[0].family != socket.AF_UNIX
    if sends or event in ("socket.getaddrinfo", "socket.gethostbyname"):
        os.write(2, f"network use: {arguments}\\n".encode())
        raise OSError("the examples must not use the network")

sys.addaudithook(refuse)
sys.path.insert(0, os.path.dirname(sys.argv[1]))
runpy.run_path(sys.argv[1], run_name="__main__")
"""


def output_of(example: str, tmp_path: Path) -> str:
    kept = {name: os.environ[name] for name in ("PATH", "PYTHONPATH", "REDFENCE_BIN") if name in os.environ}
    ran = subprocess.run(
        [sys.executable, "-c", OFFLINE, HERE / example],
        cwd=tmp_path,
        env={**kept, "HOME": str(tmp_path)},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=600,
    )
    assert ran.returncode == 0 and "network use" not in ran.stderr, ran.stderr
    return ran.stdout


@pytest.mark.parametrize(
    ("example", "race"),
    [
        ("openai_turns.py", "0, 0, 0; the next saw 3"),
        ("adk_turns.py", r"\w+, \w+, StaleSessionError; the next saw \d"),
        ("crewai_turns.py", "0, 0, 0; the next saw 1"),
    ],
)
def test_the_lock_removes_the_race(example: str, race: str, tmp_path: Path) -> None:
    printed = output_of(example, tmp_path)
    assert re.search(f"plain: concurrent turns saw {race}\n", printed), printed
    assert "locked: concurrent turns saw 0, 1, 2; the next saw 3\n" in printed


def test_parallel_tools_lose_no_acknowledged_note(tmp_path: Path) -> None:
    assert output_of("openai_tools.py", tmp_path).splitlines() == [
        "update: 3 calls succeeded, 3 notes kept",
        "get and write: 1 calls succeeded, 1 notes kept",
    ]


def test_the_page_quotes_the_examples_and_their_versions() -> None:
    page = (HERE.parents[2] / "docs/guides/frameworks.md").read_text().partition("## One turn at a time")[2]
    examples = "".join(path.read_text() for path in HERE.glob("*.py"))
    blocks = re.findall(r"^```python\n(.*?)^```", page, re.DOTALL | re.MULTILINE)
    assert blocks and [block for block in blocks if block not in examples] == []
    versions = re.findall(r"`([\w-]+)` (\d+\.\d+\.\d+)", page)
    pinned = (HERE / "requirements.txt").read_text().split()
    assert len(versions) == 3 and all(f"{name}=={version}" in pinned for name, version in versions)
