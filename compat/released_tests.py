"""Runs a release's own Python and CLI tests against the current build."""

import argparse
import os
import subprocess
import sys
from pathlib import Path

from released import history
from released.cli_suite import CliSuite
from released.python_suite import PythonSuite
from released.results import Result, SetupError, Suite
from released.verdict import EXCEPTIONS, ExpectedFailure, exceptions, judge

CHECKOUT = Path(__file__).resolve().parents[1]
SUITES = ("python", "cli")

# More failures than this are not caused by load, and repeating them one at a time would take too long.
MAX_REPEATED = 20


def run(suite: Suite, expected: dict[str, ExpectedFailure]) -> dict[str, Result]:
    """Released tests compare wall-clock times and cannot be corrected, so a failure is repeated once, alone."""
    results = suite.run_all()
    failed = [test for test, result in results.items() if result.status == "failed"]
    unexpected = [test for test in failed if test not in expected or not expected[test].explains(results[test])]
    for test in unexpected if len(unexpected) <= MAX_REPEATED else []:
        first, results[test] = results[test], suite.run_one(test)
        if results[test].status != "failed":
            print(f"FLAKY {test} failed beside other tests, but not alone:\n{first.output}\n", flush=True)
    return results


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("suite", nargs="?", choices=SUITES, help="the suite to run (default: both)")
    versions = sorted(file.stem for file in EXCEPTIONS.glob("*.toml"))
    parser.add_argument("--release", choices=versions, help="the release whose tests run (default: the last)")
    options = parser.parse_args()
    chosen = options.suite

    binary = Path(os.environ.get("REDFENCE_BIN") or CHECKOUT / "target/debug/redfence").absolute()
    if not binary.is_file():
        raise SetupError(f"{binary} does not exist; build the workspace first, or set REDFENCE_BIN")
    os.environ["REDFENCE_BIN"] = str(binary)
    # With these set, a test would rewrite its expected output and pass.
    for variable in ("REDFENCE_UPDATE", "TRYCMD"):
        os.environ.pop(variable, None)

    release = history.release(CHECKOUT, options.release) if options.release else history.releases(CHECKOUT)[-1]
    expected = exceptions(SUITES, EXCEPTIONS / f"{release.version}.toml")
    passed = failed = skipped = 0
    for name in [chosen] if chosen else SUITES:
        print(f"Running the {name} tests of release {release.version} against {binary}", flush=True)
        folder = CHECKOUT / "target/released" / f"{release.version}-{name}"
        history.extract(CHECKOUT, release, folder)
        suite = PythonSuite(CHECKOUT, folder) if name == "python" else CliSuite(CHECKOUT, folder, binary)
        verdict = judge(run(suite, expected[name]), expected[name])
        for test, reason in verdict.skipped.items():
            print(f"SKIPPED {test}: {reason}")
        for test, details in verdict.failed.items():
            print(f"FAILED {test}\n{details}\n")
        passed += len(verdict.passed)
        failed += len(verdict.failed)
        skipped += len(verdict.skipped)
    print(f"{passed} passed, {failed} failed, {skipped} skipped")
    return 1 if failed else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (SetupError, subprocess.CalledProcessError) as error:
        print(f"released_tests.py: {error}", file=sys.stderr)
        sys.exit(2)
