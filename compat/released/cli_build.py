"""Compiles the release's CLI test programs with rustc, against the libraries of the current test build.

Cargo would build the release's own binary, and would write to the workspace's artifacts. Here the published crates and
all third-party ones come from the current build. The unpublished support crates promise no compatibility, so they are
compiled from the release.
"""

import json
import os
import re
import subprocess
import sys
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import tomllib
from interfaces.cargo import test_build

from .results import SetupError

CLI = "crates/redfence-cli"

# In the order of their dependencies, with their features. Releases before 0.6.0 have no macros.
SUPPORT = {"crates/redfence-trace": [], "crates/redfence-testing-macros": [], "crates/redfence-testing": ["servers"]}


@dataclass(frozen=True)
class Library:
    file: Path
    features: list[str]
    version: str


def build(checkout: Path, release: Path, binary: Path) -> dict[str, Path]:
    """Returns the test programs by name. They start `binary`."""
    libraries, cli_features = _current_build(checkout)
    compiler = _Compiler(release, binary, libraries)
    for package, features in SUPPORT.items():
        if (release / package).exists():
            compiler.library(package, features)
    tests = _manifest(release / CLI)["test"]
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        programs = pool.map(lambda test: compiler.test(CLI, test, cli_features), tests)
        return {test["name"]: program for test, program in zip(tests, programs, strict=True)}


def _current_build(checkout: Path) -> tuple[dict[str, list[Library]], list[str]]:
    """The libraries by crate name, and the features of the CLI. After the test build, Cargo compiles nothing."""
    options = ["--test=cli", "--no-run", "--quiet", "--message-format=json-render-diagnostics"]
    command = ["cargo", "test", *test_build(), *options]
    libraries = defaultdict(list)
    cli_features = None
    for message in map(json.loads, subprocess.check_output(command, cwd=checkout).splitlines()):
        if message["reason"] != "compiler-artifact" or message["profile"]["test"]:
            continue
        name, kinds, file = message["target"]["name"], message["target"]["kind"], Path(message["filenames"][0])
        version = re.split("[#@]", message["package_id"])[-1]
        if (name, kinds) == ("redfence", ["bin"]):
            cli_features = message["features"]
        elif kinds == ["proc-macro"]:
            libraries[name].append(Library(file, message["features"], version))
        for rlib in (Path(each) for each in message["filenames"] if each.endswith(".rlib")):
            libraries[name].append(Library(rlib, message["features"], version))
    if cli_features is None:
        raise SetupError("the test build does not include redfence-cli; check REDFENCE_CARGO_ARGS")
    return dict(libraries), cli_features


def _manifest(package: Path) -> Any:
    return tomllib.loads((package / "Cargo.toml").read_text(encoding="utf-8"))


class _Compiler:
    def __init__(self, release: Path, binary: Path, libraries: dict[str, list[Library]]) -> None:
        self.release, self.binary, self.libraries = release, binary, libraries
        self.out = release / "target"
        (self.out / "tmp").mkdir(parents=True)
        self.search = {self.out, *(library.file.parent for builds in libraries.values() for library in builds)}

    def library(self, package: str, features: list[str]) -> None:
        name = Path(package).name.replace("-", "_")
        if _manifest(self.release / package).get("lib", {}).get("proc-macro"):
            file = self.out / f"lib{name}-released.{'dylib' if sys.platform == 'darwin' else 'so'}"
            kind = ["--crate-type=proc-macro", "--extern=proc_macro"]
        else:
            file = self.out / f"lib{name}-released.rlib"
            kind = ["--crate-type=rlib"]
        options = ["src/lib.rs", f"--crate-name={name}", *kind, "-Cmetadata=released", f"-o{file}"]
        self._rustc(package, ["dependencies"], features, options)
        self.libraries[name] = [Library(file, features, version="")]

    def test(self, package: str, target: Any, features: list[str]) -> Path:
        file = self.out / str(target["name"])
        harness = "--test" if target.get("harness", True) else "--cfg=test"
        options = [target["path"], f"--crate-name={target['name']}", harness, f"-o{file}"]
        self._rustc(package, ["dependencies", "dev-dependencies"], features, options)
        return file

    def _rustc(self, package: str, tables: list[str], features: list[str], options: list[str]) -> None:
        folder = self.release / package
        manifest, shared = _manifest(folder), _manifest(self.release)["workspace"]["package"]
        needed = {name.replace("-", "_"): entry for table in tables for name, entry in manifest[table].items()}
        built = needed.keys() & self.libraries.keys()
        externs = _choose({name: _of_major_version(self.libraries[name], needed[name]) for name in built})
        command = ["rustc", *options, f"--edition={shared['edition']}", "--cap-lints=allow"]
        command += [f'--cfg=feature="{feature}"' for feature in features]
        command += [f"-Ldependency={path}" for path in sorted(self.search)]
        command += [f"--extern={name}={file}" for name, file in sorted(externs.items())]
        env = {
            **os.environ,
            "CARGO_MANIFEST_DIR": str(folder),
            "CARGO_TARGET_TMPDIR": str(self.out / "tmp"),
            "CARGO_BIN_EXE_redfence": str(self.binary),
        }
        ran = subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True)
        if ran.returncode != 0:
            raise SetupError(f"{package}/{options[0]} of the release no longer compiles:\n{ran.stderr}")


def _of_major_version(builds: list[Library], dependency: Any) -> list[Library]:
    """The builds with the major version that a manifest's entry names, or else all."""
    required = dependency if isinstance(dependency, str) else dependency.get("version", "")
    return [each for each in builds if each.version.partition(".")[0] == required.partition(".")[0]] or builds


def _choose(candidates: dict[str, list[Library]]) -> dict[str, Path]:
    """Picks one build of each crate.

    Cargo builds some crates twice, for example once for build scripts. The types match only in the build that the
    other dependencies were compiled against, and their metadata contains the suffix of its file name.
    """
    unique = [builds[0].file for builds in candidates.values() if len(builds) == 1]
    metadata = [file.with_suffix(".rmeta") for file in unique if file.suffix == ".rlib"]
    known = b"".join(file.read_bytes() for file in metadata if file.exists())

    def rank(library: Library) -> tuple[bool, int]:
        return f"-{library.file.stem.rpartition('-')[2]}".encode() in known, len(library.features)

    return {name: max(builds, key=rank).file for name, builds in candidates.items()}
