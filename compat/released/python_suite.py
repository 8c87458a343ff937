"""The release's pytest files, run against the current Python package."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from xml.etree import ElementTree

from .results import Result, SetupError

WORKERS = 4

BACKENDS = "target/debug/redfence-contract"


class PythonSuite:
    def __init__(self, checkout: Path, release: Path) -> None:
        self.folder = release / "python"
        # With the released package gone, no test or child process can import it by mistake.
        shutil.rmtree(self.folder / "src")
        (self.folder / "src").symlink_to(checkout / "python/src")
        # A test compares the package's blocking client with the output of its generator.
        shutil.copy(checkout / "python/make_sync.py", self.folder)
        # These helpers stop a writer of a file at its system calls, whose order is no part of a release.
        for helper in "tests/file_faults.c", "tests/file_writers.py":
            if (self.folder / helper).exists():
                shutil.copy(checkout / "python" / helper, self.folder / helper)
        # The tests of the Node.js example look for their npm packages here.
        (release / "target").mkdir()
        (release / "target/interop").symlink_to(checkout / "target/interop")
        # Since 0.6.0, the tests start their servers with this program.
        (release / BACKENDS).parent.mkdir()
        (release / BACKENDS).symlink_to(checkout / BACKENDS)

    def run_all(self) -> dict[str, Result]:
        return self._pytest("tests", f"--numprocesses={WORKERS}", "--dist=worksteal")

    def run_one(self, test: str) -> Result:
        return self._pytest(test).get(test, Result("failed", "pytest did not report this test"))

    def _pytest(self, *arguments: str) -> dict[str, Result]:
        with tempfile.TemporaryDirectory() as scratch:
            report = Path(scratch) / "report.xml"
            options = [f"--junitxml={report}", "--override-ini=junit_family=xunit1", "--continue-on-collection-errors"]
            # Since 0.6.0, pytest.ini is in the folder above, to which the node IDs would be relative.
            options.append(f"--rootdir={self.folder}")
            env = {**os.environ, "PYTHONPATH": str(self.folder / "src")}
            command = [sys.executable, "-m", "pytest", *options, *arguments]
            ran = subprocess.run(command, cwd=self.folder, env=env, capture_output=True, text=True, errors="replace")
            if ran.returncode not in (0, 1) or not report.exists():
                raise SetupError(f"pytest exited with {ran.returncode}:\n{ran.stdout}{ran.stderr}")
            return parse(report.read_text(encoding="utf-8"))


def parse(report: str) -> dict[str, Result]:
    """The results in pytest's JUnit report, by node ID."""
    results: dict[str, Result] = {}
    for case in ElementTree.fromstring(report).iter("testcase"):
        test = _node_id(case)
        if problems := [*case.iter("failure"), *case.iter("error")]:
            # A test that also fails in its teardown is reported twice.
            earlier = [results[test].output] if test in results else []
            results[test] = Result("failed", "\n".join([*earlier, *(each.text or "" for each in problems)]))
        elif (skipped := case.find("skipped")) is not None:
            results.setdefault(test, Result("skipped", skipped.get("message", "")))
        else:
            results.setdefault(test, Result("passed"))
    return results


def _node_id(case: ElementTree.Element) -> str:
    # Test functions are not in classes, so the class name is the module. A module that cannot be imported has none.
    module, name = case.get("classname", ""), case.get("name", "")
    return f"{module.replace('.', '/')}.py::{name}" if module else f"{name.replace('.', '/')}.py"
