"""The first examples of the guide for one machine."""

from __future__ import annotations

import json
import os
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest
from stdio_agent import agent
from support import LIMIT

import redfence
from redfence.server import binary

PAGE = (Path(__file__).parents[2] / "docs/one-machine.md").read_text()


def example(language: str) -> str:
    return str(re.findall(rf"```{language}\n(.*?)```", PAGE, re.DOTALL)[0])


def test_an_agent_a_program_and_a_shell_share_their_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PATH", f"{Path(binary()).parent}{os.pathsep}{os.environ['PATH']}")
    (tmp_path / "format.sh").write_text("#!/bin/sh\necho formatted\n")
    (tmp_path / "format.sh").chmod(0o755)
    _, *options = json.loads(example("json"))["mcpServers"]["redfence"]["args"]
    scope: dict[str, Any] = {"redfence": redfence}
    exec(example("python"), scope)
    with scope["rf"] as rf, agent(*options) as model:
        rf.memory.update("from-python", lambda _: "hello")
        assert "hello" in json.dumps(model.call("memory_read", key="from-python"))
        printed = subprocess.check_output(["sh", "-ec", example("sh")], cwd=tmp_path, text=True, timeout=LIMIT)
    assert "formatted" in printed and "from-python" in printed
