"""Writes linker stubs for the macOS frameworks that dependencies use, since Apple's SDK cannot be downloaded freely.

    python tests/system/platforms/frameworks.py FOLDER

Each stub exports what the framework's Rust bindings declare. All other symbols must be in Zig's list for libSystem.
"""

import json
import re
import subprocess
import sys
from pathlib import Path

FRAMEWORKS = {
    "CoreFoundation": ["core-foundation-sys", "objc2-core-foundation"],
    "Foundation": [],
    "Security": ["security-framework-sys"],
    "SystemConfiguration": ["objc2-system-configuration"],
}
FRAMEWORK_SYMBOL = re.compile(r"\b(?:fn|static) (k?[A-Z]\w+)")
RUNTIME_SYMBOL = re.compile(r"\bfn (_*(?:objc|sel|class|object|method|ivar|protocol|property|imp)_\w+)")
STUB = """--- !tapi-tbd
tbd-version: 4
targets: [ arm64-macos ]
install-name: {installed}
exports:
  - targets: [ arm64-macos ]
    symbols: [ {symbols} ]
...
"""


def main(folder):
    metadata = json.loads(subprocess.check_output(["cargo", "metadata", "--locked", "--format-version", "1"]))
    sources = {package["name"]: Path(package["manifest_path"]).parent for package in metadata["packages"]}

    def write(stub, installed, crates, declaration):
        code = "".join(file.read_text() for crate in crates for file in sources[crate].rglob("*.rs"))
        symbols = sorted({f"_{symbol}" for symbol in declaration.findall(code)})
        stub.parent.mkdir(parents=True, exist_ok=True)
        stub.write_text(STUB.format(installed=installed, symbols=", ".join(symbols)))

    for name, crates in FRAMEWORKS.items():
        installed = f"/System/Library/Frameworks/{name}.framework/Versions/A/{name}"
        write(Path(folder, f"{name}.framework", f"{name}.tbd"), installed, crates, FRAMEWORK_SYMBOL)
    write(Path(folder, "libobjc.tbd"), "/usr/lib/libobjc.A.dylib", ["objc2"], RUNTIME_SYMBOL)


if __name__ == "__main__":
    main(*sys.argv[1:])
