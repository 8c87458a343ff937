"""Installs the package into fresh virtual environments, and runs the examples of both READMEs in each.

    python python/check_install.py [wheel] [sdist] [git] [portable] [client] [FILE.whl]

`portable` is the wheel of scripts/release.py, and `client` the package without the binary. These two, and a given
wheel, are installed and run with no other program on the path, and `uvx` must serve MCP from the wheels. `client` needs
a server: REDFENCE_BIN, or else target/debug/redfence.

The other forms compile the binary. To compile the dependencies once, set CARGO_TARGET_DIR to an absolute path.
Cargo may then reuse an earlier build of this workspace for the sdist, so check the wheel before it.
MATURIN_PEP517_ARGS="--profile dev" skips optimization. The git form installs the committed HEAD.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
from contextlib import ExitStack, nullcontext
from pathlib import Path
from unittest.mock import patch

PROJECT = Path(__file__).resolve().parent
COMPILED = ["wheel", "sdist", "git"]
FORMS = [*COMPILED, "portable", "client"]
IS_WINDOWS = sys.platform == "win32"
PYTHON_BLOCK = re.compile(r"^```python\n(.*?)^```", re.DOTALL | re.MULTILINE)
UV = "uv==0.14.1"

WITHOUT_BINARY = """
import os, shutil, sys, redfence
assert shutil.which("redfence") is None
for start in (redfence.shared, redfence.local):
    try:
        start()
    except redfence.RedfenceError as error:
        assert "program redfence was not found" in str(error) and "Client(url)" in str(error), error
    else:
        raise AssertionError("a server started without a binary")
with redfence.Client(sys.argv[1]) as rf, rf.lock("plan") as lease:
    rf.memory.write("plan", [1], lease=lease)
    assert rf.memory.get("plan") == [1]
os.environ["REDFENCE_URL"] = sys.argv[1]
with redfence.shared() as rf:
    assert rf.memory.get("plan") == [1]
"""


def main(forms: list[str]) -> None:
    if not all(form in FORMS or form.endswith(".whl") for form in forms):
        raise SystemExit(__doc__)
    server = Path(os.environ.get("REDFENCE_BIN") or PROJECT.parent / "target/debug/redfence").absolute()
    if "client" in forms and not server.is_file():
        raise SystemExit(f"{server} does not exist; run cargo build -p redfence-cli, or set REDFENCE_BIN")
    for name in [name for name in os.environ if name.startswith(("REDFENCE_", "PYTHONPATH"))]:
        del os.environ[name]
    for form in forms:
        with tempfile.TemporaryDirectory(prefix="redfence-", ignore_cleanup_errors=True) as temporary:
            folder = Path(temporary)
            subprocess.run([sys.executable, "-m", "venv", folder / "venv"], check=True)
            python = folder / ("venv/Scripts/python.exe" if IS_WINDOWS else "venv/bin/python")
            package = distribution(form, python, folder / "dist")
            with nullcontext() if form in COMPILED else patch.dict(os.environ, PATH=str(python.parent)):
                pip(python, "install", package)
                if form == "client":
                    check_client(python, server, folder)
                else:
                    check_first_example(python, folder)
                    # The other examples call `shared`.
                    if not IS_WINDOWS:
                        run_examples(python, python.with_name("redfence"), folder)
                    if form not in COMPILED:
                        check_uvx(python, package, folder)
            print(f"{form}: installed, and the examples ran", flush=True)


def check_first_example(python: Path, home: Path) -> None:
    [example] = PYTHON_BLOCK.findall((PROJECT.parent / "README.md").read_text(encoding="utf-8"))
    total = subprocess.check_output([python, "-c", example], cwd=home, text=True, timeout=300).strip()
    assert total == "300", total


def check_uvx(python: Path, wheel: str, home: Path) -> None:
    """Starts the MCP server as a client's configuration would, and takes a lock."""
    pip(python, "install", UV)
    pip(python, "uninstall", "--yes", "redfence")
    nodes = ["--embedded", "3"] if IS_WINDOWS else ["--shared", "check"]
    command = [str(python.with_stem("uvx")), "--python", str(python), "--from", wheel, "redfence", "mcp", *nodes]
    environment = {**os.environ, "HOME": str(home), "UV_CACHE_DIR": str(home / "uv")}
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment) as server:
        assert server.stdin is not None and server.stdout is not None
        client = {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "check", "version": "1"}}
        lock = {"resource": "plan", "purpose": "check"}
        messages = [
            {"id": 1, "method": "initialize", "params": client},
            {"method": "notifications/initialized"},
            {"id": 2, "method": "tools/call", "params": {"name": "lock_acquire", "arguments": lock}},
        ]
        for message in messages:
            server.stdin.write(json.dumps({"jsonrpc": "2.0", **message}).encode() + b"\n")
            server.stdin.flush()
            if "id" in message:
                reply = server.stdout.readline()
    assert b"lock_id" in reply and not json.loads(reply)["result"].get("isError"), reply


def check_client(python: Path, server: Path, home: Path) -> None:
    """Uses a server that runs elsewhere, and then runs the examples with a binary on the path."""
    environment = {**os.environ, "HOME": str(home)}
    command = [str(server), "serve", "--embedded", "3", "--listen", "127.0.0.1:0", "--stop-with-stdin"]
    command.append("--allow-local-users")
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment) as serving:
        assert serving.stdout is not None and serving.stdin is not None
        with serving.stdin:
            url = serving.stdout.readline().decode().strip()
            subprocess.run([python, "-c", WITHOUT_BINARY, url], check=True, cwd=home, env=environment, timeout=300)
    programs = home / "programs"
    programs.mkdir()
    (programs / "redfence").symlink_to(server)
    with patch.dict(os.environ, PATH=str(programs)):
        run_examples(python, server, home)


def pip(python: Path, *arguments: str | Path) -> None:
    options = ["--quiet", "--disable-pip-version-check", "--no-cache-dir"]
    subprocess.run([python, "-m", "pip", *options, *arguments], check=True, cwd=python.parent)


def distribution(form: str, python: Path, output: Path) -> str:
    """Builds one form, and returns what to pass to `pip install`."""
    if form.endswith(".whl"):
        return str(Path(form).resolve())
    if form == "client":
        return str(PROJECT / "client")
    if form == "git":
        commit = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=PROJECT, text=True).strip()
        return f"git+{PROJECT.parent.as_uri()}@{commit}#subdirectory=python"
    if form == "wheel":
        pip(python, "wheel", "--no-deps", "--wheel-dir", output, PROJECT)
    elif form == "portable":
        profile = shlex.split(os.environ.get("MATURIN_PEP517_ARGS", ""))
        subprocess.run([sys.executable, PROJECT.parent / "scripts/release.py", "--out", output, *profile], check=True)
        return str(next(output.glob("*.whl")))
    else:
        pip(python, "install", "build")
        subprocess.run([python, "-m", "build", "--sdist", "--outdir", output, PROJECT], check=True)
    [built] = output.iterdir()
    return str(built)


def run_examples(python: str | Path, binary: str | Path, home: Path) -> int:
    """Runs the README's Python blocks as one program, with local nodes in place of the hosts that they name."""
    blocks = PYTHON_BLOCK.findall((PROJECT / "README.md").read_text(encoding="utf-8"))
    program = "\n".join(blocks)
    with ExitStack() as nodes:
        for placeholder in set(re.findall(r'"redis://[^"]+"', program)):
            node = nodes.enter_context(subprocess.Popen([binary, "node", "--port", "0"], stdout=subprocess.PIPE))
            nodes.callback(node.kill)
            assert node.stdout is not None
            program = program.replace(placeholder, repr(node.stdout.readline().decode().strip()))
        environment = {**os.environ, "HOME": str(home)}
        subprocess.run([python, "-W", "error", "-c", program], check=True, cwd=home, env=environment, timeout=300)
    return len(blocks)


if __name__ == "__main__":
    main(sys.argv[1:] or FORMS)
