"""Installs the package into fresh virtual environments, and runs the README's examples in each.

    python python/check_install.py [wheel] [sdist] [git] [portable] [client] [FILE.whl]

`portable` is the wheel of build_wheel.py, and `client` the package without the binary. These two, and a given wheel,
are installed and run with no other program on the path. `client` needs a server: REDFENCE_BIN, or else
target/debug/redfence.

The other forms compile the binary. To compile the dependencies once, set CARGO_TARGET_DIR to an absolute path.
Cargo may then reuse an earlier build of this workspace for the sdist, so check the wheel before it.
MATURIN_PEP517_ARGS="--profile dev" skips optimization. The git form installs the committed HEAD.
"""

from __future__ import annotations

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
        raise SystemExit(f"{server} does not exist; run cargo build, or set REDFENCE_BIN")
    for name in [name for name in os.environ if name.startswith(("REDFENCE_", "PYTHONPATH"))]:
        del os.environ[name]
    for form in forms:
        with tempfile.TemporaryDirectory(prefix="redfence-", ignore_cleanup_errors=True) as temporary:
            folder = Path(temporary)
            subprocess.run([sys.executable, "-m", "venv", folder / "venv"], check=True)
            python = folder / "venv/bin/python"
            package = distribution(form, python, folder / "dist")
            with nullcontext() if form in COMPILED else patch.dict(os.environ, PATH=str(python.parent)):
                pip(python, "install", package)
                if form == "client":
                    count = check_client(python, server, folder)
                else:
                    count = run_examples(python, python.with_name("redfence"), folder)
            print(f"{form}: installed, and {count} examples ran", flush=True)


def check_client(python: Path, server: Path, home: Path) -> int:
    """Uses a server that runs elsewhere, and then runs the examples with a binary on the path."""
    environment = {**os.environ, "HOME": str(home)}
    command = [str(server), "serve", "--embedded", "3", "--listen", "127.0.0.1:0", "--stop-with-stdin"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment) as serving:
        assert serving.stdout is not None and serving.stdin is not None
        with serving.stdin:
            url = serving.stdout.readline().decode().strip()
            subprocess.run([python, "-c", WITHOUT_BINARY, url], check=True, cwd=home, env=environment, timeout=300)
    programs = home / "programs"
    programs.mkdir()
    (programs / "redfence").symlink_to(server)
    with patch.dict(os.environ, PATH=str(programs)):
        return run_examples(python, server, home)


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
        subprocess.run([sys.executable, PROJECT / "build_wheel.py", "--out", output, *profile], check=True)
    else:
        pip(python, "install", "build")
        subprocess.run([python, "-m", "build", "--sdist", "--outdir", output, PROJECT], check=True)
    [built] = output.iterdir()
    return str(built)


def run_examples(python: str | Path, binary: str | Path, home: Path) -> int:
    """Runs the README's Python blocks as one program, with local nodes in place of the hosts that they name."""
    blocks = re.findall(r"^```python\n(.*?)^```", (PROJECT / "README.md").read_text(), re.DOTALL | re.MULTILINE)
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
