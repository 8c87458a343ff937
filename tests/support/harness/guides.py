"""The functions that the manual's pages define."""

import re
from typing import Any

from .programs import CHECKOUT


def function(page: str, name: str, **names: Any) -> Any:
    """Runs the one Python block of a page that defines this function. `names` are those of its earlier blocks."""
    blocks = re.findall(r"(?ms)^```python\n(.*?)^```", (CHECKOUT / page).read_text())
    [block] = [block for block in blocks if f"def {name}(" in block]
    exec(compile(block, page, "exec"), names)
    return names[name]
