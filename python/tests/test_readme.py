"""The Python example of the repository's README, run from its own text. The Rust example is a documentation test."""

import re
import subprocess
import sys
from pathlib import Path

from harness.programs import require
from support import LIMIT


def test_three_agents_count_to_300(tmp_path):
    readme = (Path(__file__).parents[2] / "README.md").read_text()
    program = re.search(r"^```python\n(.*?)^```", readme, re.DOTALL | re.MULTILINE)[1]
    # Its 1,200 requests take longer than one wait. The signal prints the threads of a program that hangs.
    limited = [require("timeout"), "--signal=ABRT", str(5 * LIMIT), sys.executable, "-X", "faulthandler"]
    assert subprocess.check_output([*limited, "-W", "error", "-c", program], cwd=tmp_path, text=True) == "300\n"


def test_the_front_page_of_the_crate_has_the_rust_example():
    root = Path(__file__).parents[2]
    program = re.search(r"^```rust\n(.*?)^```", (root / "README.md").read_text(), re.DOTALL | re.MULTILINE)[1]
    assert program in re.sub(r"(?m)^//! ?", "", (root / "src/lib.rs").read_text())
