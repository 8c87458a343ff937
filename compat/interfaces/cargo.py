"""What Cargo reports about a checkout: rustdoc JSON and features.

Not covered: features of dependencies.
"""

import json
import os
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

RUSTDOC = Path(__file__).with_name("rustdoc-json")
TEST_BUILD = "--workspace --exclude redfence-proto-mutants --exclude redfence-bench --features etcd,zookeeper"


def test_build() -> list[str]:
    """Cargo's arguments that select the packages and features of the test build."""
    return os.environ.get("REDFENCE_CARGO_ARGS", TEST_BUILD).split()


def rustdoc(checkout: Path, selection: Sequence[str] = ()) -> list[Any]:
    """The rustdoc JSON of the published libraries."""
    selection = selection or test_build()
    with tempfile.TemporaryDirectory() as out:
        env = {**os.environ, "RUSTDOC": str(RUSTDOC), "RUSTDOC_JSON_OUT": out}
        subprocess.run(["cargo", "test", "--doc", *selection], cwd=checkout, env=env, check=True)
        return [json.loads(file.read_bytes()) for file in sorted(Path(out).glob("*.json"))]


def features(checkout: Path) -> Iterator[str]:
    """The features of each published package, and the features that each one implies."""
    command = ["cargo", "metadata", "--no-deps", "--format-version=1"]
    for package in json.loads(subprocess.check_output(command, cwd=checkout))["packages"]:
        if package["publish"] == []:
            continue
        table = package["features"]
        for feature in table:
            yield f"{package['name']}/{feature}"
            implied = {feature}
            while more := {other for known in implied for other in table[known] if other in table} - implied:
                implied |= more
            yield from (f"{package['name']}/{feature} enables {other}" for other in implied - {feature})
