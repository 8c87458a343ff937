"""The quick part of check_install.py."""

import re
import runpy
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
import tomllib

import redfence

ROOT = Path(__file__).parents[2]


def test_cargo_targets_that_the_sdist_omits_have_explicit_paths():
    """Cargo refuses a manifest if it has to search for a target's file and finds none."""
    paths = [ROOT / "Cargo.toml", ROOT / "proto/Cargo.toml", *ROOT.glob("crates/*/Cargo.toml")]
    manifests = [path.read_text() for path in paths]
    trimmed = "\n".join(text for text in manifests if "\ninclude = " in text)
    targets = re.findall(r"^\[\[(?:test|bench)\]\]\n((?:[^\[\n].*\n)+)", trimmed, re.MULTILINE)
    assert targets and [target for target in targets if "path = " not in target] == []


def test_the_examples_of_the_readme_run(tmp_path, capfd):
    run_examples = runpy.run_path(str(ROOT / "python/check_install.py"))["run_examples"]
    assert run_examples(sys.executable, redfence.server.binary(), tmp_path) > 0
    assert "ResourceWarning" not in capfd.readouterr().err


def test_the_client_only_package_has_the_version_and_dependencies_of_the_full_one():
    files = ("Cargo.toml", "python/pyproject.toml", "python/client/pyproject.toml")
    cargo, full, client = (tomllib.loads((ROOT / name).read_text()) for name in files)
    assert client["project"]["version"] == cargo["workspace"]["package"]["version"] + "+client"
    for field in ("name", "license", "requires-python", "dependencies", "optional-dependencies"):
        assert client["project"][field] == full["project"][field]


def test_a_missing_binary_is_explained_and_leaves_no_directory(tmp_path, monkeypatch):
    monkeypatch.delenv("REDFENCE_BIN", raising=False)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr("sysconfig.get_path", lambda *arguments: str(tmp_path))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with pytest.raises(redfence.RedfenceError, match=r"not found.*Client\(url\)"):
        redfence.local()
    assert list(tmp_path.iterdir()) == []


def test_a_program_that_outlives_its_heartbeat_thread_exits_without_a_warning():
    program = """
import threading, redfence
rf = redfence.local(use_environment=False)
with rf.lock("job"):
    threads = [thread for thread in threading.enumerate() if thread.name == "redfence"]
assert threads
while threads:
    threads.pop().join()
"""
    ended = subprocess.run([sys.executable, "-W", "error", "-c", program], capture_output=True, check=True, timeout=120)
    assert b"ResourceWarning" not in ended.stderr
