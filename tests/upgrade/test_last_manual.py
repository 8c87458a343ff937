"""A program that follows the last release's manual works with this build, unless the changelog has an upgrade step.

The manual's own tests follow the current pages, so they pass if a name changes in both the code and the page. Here the
same tests run in a copy of the checkout that has the release's pages and examples.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

import pytest
from harness import releases
from harness.programs import CHECKOUT, require

EXCEPTIONS = Path(__file__).with_name("last_manual_exceptions.txt")

# What the copy takes from the release. src/manual.rs lists the pages with Rust blocks.
MANUAL = [
    "README.md",
    "crates/redfence-cli/README.md",
    "docs",
    "examples",
    "python/README.md",
    "python/examples",
    "src/manual.rs",
]

# The modules in python/tests that run pages or examples, and pytest's -k for those of their tests.
PYTHON_TESTS = {
    "test_claims": "test_the_documented_example",
    "test_compaction": "",
    "test_examples": "",
    "test_langgraph": "test_two_processes_lose_turns",
    "test_langgraph_guide": "",
    # The steps of an upgrade are no program that must keep working. Also leave out a test of a block that is new.
    "test_manual": "not test_upgrading",
    "test_memory": "test_the_conversation_of_the_guide",
    "test_min_hold": "test_the_example_runs_once",
    "test_node_example": "test_the_guide_runs",
    "test_one_machine_guide": "",
    "test_readme": "test_three_agents",
    "test_repeated_block": "",
    "test_workers": "test_the_guides_lifespan",
}

RUST_PARTS = ["rust-blocks", "rust-examples", "commands", "sessions"]
# The tests of the CLI's suite `services` that run a page's shell blocks.
SESSIONS = [
    "manual::the_cron_line_runs_its_job_on_one_machine_of_three",
    "manual::the_shell_blocks_of_the_cli_readme_work_as_written",
    "operations::every_procedure_of_the_operations_page_works_as_written",
    "serve::manual::the_documented_session_stores_a_value_and_releases_its_lock",
    "serve::manual::the_documented_writes_are_refused_when_they_are_late",
]
EDITION = "--edition=2024"


@dataclass(frozen=True)
class Excepted:
    part: str
    case: str
    step: str


@dataclass(frozen=True)
class Build:
    """The files that the gate has compiled."""

    compiler_arguments: list[str]
    features: list[str]
    cli_tests: str
    service_tests: str


def exceptions() -> list[Excepted]:
    lines = [line for line in EXCEPTIONS.read_text().splitlines() if line and not line.startswith("#")]
    return [Excepted(*line.split(" | ", 2)) for line in lines]


def upgrade_steps() -> list[str]:
    """The changelog's steps since the last release, each on one line."""
    changelog = (CHECKOUT / "CHANGELOG.md").read_text()
    newer, heading, _ = changelog.partition(f"\n## {releases.last().version}")
    assert heading, "CHANGELOG.md has no section for the last release"
    sections = re.findall(r"(?ms)^### Upgrade steps\n(.*?)(?=^###? |\Z)", newer)
    lists = [re.sub(r"(?m)^#### .*", "", section) for section in sections]
    return [" ".join(step.split()) for steps in lists for step in steps.split("\n- ")[1:]]


def run(*command, **options) -> subprocess.CompletedProcess[str]:
    """The output is also printed, for the report of a failure."""
    ran = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, **options)
    print(ran.stdout)
    return ran


def judge(part: str, failed: set[str], skipped: set[str] | None = None) -> None:
    """Exactly the excepted cases must fail, unless they were skipped."""
    excepted = {exception.case for exception in exceptions() if exception.part == part}
    broken = [f"{part} | {case}" for case in sorted(failed - excepted)]
    assert not broken, f"repair these, or give each an upgrade step and a line in {EXCEPTIONS.name}: {broken}"
    needless = sorted(excepted - failed - (skipped or set()))
    assert not needless, f"these do not fail, so remove them from {EXCEPTIONS.name}: {needless}"


@pytest.fixture(scope="module")
def copy(tmp_path_factory):
    release = tmp_path_factory.mktemp("release")
    releases.extract(releases.last(), release)
    copy = tmp_path_factory.mktemp("checkout")
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    excluded = [f":!{name}" for name in [*MANUAL, "target", "tests/upgrade"]]
    for name in subprocess.check_output([*listing, *excluded], cwd=CHECKOUT, text=True).split("\0"):
        if (CHECKOUT / name).is_file():
            (copy / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(CHECKOUT / name, copy / name)
    for name in MANUAL:
        (release / name).rename(copy / name)
    shutil.rmtree(release)
    (copy / "target").symlink_to(CHECKOUT / "target")
    yield copy
    shutil.rmtree(copy)


@pytest.fixture(scope="module")
def build():
    """Repeats the gate's build command, which then only lists its files."""
    require("cargo")
    gate = '. scripts/packages; . scripts/programs; . scripts/parts; cargo test "${gate[@]}" "${targets[@]}" "$@"'
    command = ["bash", "-ec", gate, "bash"]
    if arguments := os.environ.get("REDFENCE_CARGO_ARGS"):
        command = ["cargo", "test", *arguments.split()]
    command += ["--no-run", "--message-format=json-render-diagnostics"]
    messages = map(json.loads, subprocess.check_output(command, cwd=CHECKOUT, text=True).splitlines())
    artifacts = [message for message in messages if message["reason"] == "compiler-artifact"]

    def artifact(name, kind, *, is_test=False):
        named = [each for each in artifacts if each["target"]["name"] == name and kind in each["target"]["kind"]]
        [found] = [each for each in named if each["profile"]["test"] == is_test]
        return found

    # The dependencies of the project that docs/install.md creates.
    names = ["redfence", "tokio"]
    externs = [f"--extern={name}={path}" for name in names for path in artifact(name, "lib")["filenames"]]
    # Cargo gives each crate a directory of its own.
    directories = {Path(path).parent for each in artifacts for path in each["filenames"]}
    searched = [f"-Ldependency={directory}" for directory in sorted(directories)]
    return Build(
        compiler_arguments=[EDITION, *searched, *externs],
        features=artifact("redfence", "lib")["features"],
        cli_tests=artifact("cli", "test", is_test=True)["executable"],
        service_tests=artifact("services", "test", is_test=True)["executable"],
    )


def test_each_exception_cites_an_upgrade_step():
    steps = upgrade_steps()
    for exception in exceptions():
        assert exception.part in [*PYTHON_TESTS, *RUST_PARTS], f"no such part: {exception}"
        citing = [step for step in steps if exception.step in step]
        assert exception.step and len(citing) == 1, f"must quote exactly one upgrade step of CHANGELOG.md: {exception}"


def test_every_module_that_runs_the_manual_is_listed():
    reads_manual = re.compile(r'(?:/ |example\(|blocks\(f?|function\()"(?:docs/.*\.md|examples|(?:python/)?README\.md)')
    modules = (CHECKOUT / "python/tests").glob("test_*.py")
    readers = {module.stem for module in modules if reads_manual.search(module.read_text())}
    assert readers == set(PYTHON_TESTS)


@pytest.mark.parametrize("module", PYTHON_TESTS)
def test_python_and_shell_programs(module, copy, tmp_path):
    report = tmp_path / "report.xml"
    selection = [f"python/tests/{module}.py", "-k", PYTHON_TESTS[module]]
    # Loading the other installed plugins takes longer than most of these tests.
    plugins = ["--disable-plugin-autoload", "-p", "anyio"]
    ran = run(sys.executable, "-m", "pytest", *plugins, *selection, f"--junitxml={report}", cwd=copy)
    assert ran.returncode in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED), "the tests did not run"
    cases = list(ElementTree.parse(report).iter("testcase"))

    def with_outcome(*outcomes):
        return {case.attrib["name"] for case in cases if any(child.tag in outcomes for child in case)}

    skipped = with_outcome("skipped")
    judge(module, with_outcome("failure", "error"), skipped)
    if len(skipped) == len(cases):
        pytest.skip(f"every selected test of {module} was skipped")


def test_rust_blocks(copy, build):
    features = [f'--cfg=feature="{feature}"' for feature in build.features]
    ran = run("rustdoc", "--test", "src/manual.rs", *build.compiler_arguments, *features, cwd=copy)
    results = re.findall(r"(?m)^test \S+ - (\w+ \(line \d+\)).* \.\.\. (ok|FAILED)$", ran.stdout)
    assert results, "no block was tested"
    failed = {block for block, result in results if result == "FAILED"}
    assert failed or ran.returncode == 0
    # Some pages need features that only a machine with their servers enables.
    pages = {block.split()[0] for block, _ in results}
    unbuilt = set(re.findall(r"(?m)^struct (\w+);", (copy / "src/manual.rs").read_text())) - pages
    judge("rust-blocks", failed, {each.case for each in exceptions() if each.case.split()[0] in unbuilt})


def test_rust_examples(copy, build, tmp_path):
    examples = sorted((copy / "examples").glob("*.rs"))
    assert examples
    program = tmp_path / "example"
    failed = set()
    for example in examples:
        compiled = run("rustc", "--test", example, "-o", program, *build.compiler_arguments, cwd=copy)
        if compiled.returncode != 0 or run(program, cwd=tmp_path).returncode != 0:
            failed.add(example.name)
    program.unlink(missing_ok=True)
    judge("rust-examples", failed)


def test_command_lines(copy, build):
    environment = {**os.environ, "REDFENCE_MANUAL": str(copy)}
    ran = run(build.cli_tests, "manual::commands::", cwd=CHECKOUT / "crates/redfence-cli", env=environment)
    unknown = set(re.findall(r"(?m)^unknown: (redfence .*)$", ran.stdout))
    assert unknown or "test result: ok. 1 passed" in ran.stdout, "the command lines were not checked"
    judge("commands", unknown)


def test_shell_sessions(copy, build):
    environment = {**os.environ, "REDFENCE_MANUAL": str(copy)}
    results = {}
    # The suite's runner takes only one name.
    for session in SESSIONS:
        ran = run(build.service_tests, "--exact", session, cwd=CHECKOUT / "crates/redfence-cli", env=environment)
        results.update(re.findall(r"(?m)^test (\S+) +\.\.\. (ok|FAILED|ignored)", ran.stdout))
    assert results.keys() == set(SESSIONS)
    failed = {name for name, result in results.items() if result == "FAILED"}
    skipped = {name for name, result in results.items() if result == "ignored"}
    judge("sessions", failed, skipped)
