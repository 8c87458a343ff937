"""Writes the blocking client from the async one: python make_sync.py

pool.py, queues.py, shutdown.py and waiting.py are written by hand, since threads and tasks wait and stop in different ways.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path

PACKAGE = Path(__file__).parent / "src/redfence"
BY_HAND = {"__init__.py", "entering.py", "pool.py", "queues.py", "settled.py", "shutdown.py", "waiting.py"}

RULES = [
    (r"\ban `async with`", "a `with`"),
    (r"\basync (def|with|for)\b", r"\1"),
    (r"\bawait ", ""),
    (r"\bAsync(?=[A-Z])", ""),
    (r"\benter_async_context\b", "enter_context"),
    (r"\basynccontextmanager\b", "contextmanager"),
    (r"from \.\.\._async\.", "from ..._sync."),
    (r"\baclose\b", "close"),
    (r"\b__a(enter|exit)__\b", r"__\1__"),
    (r"from \.entering import .*\n| *@(enterable|covers_caller|reads_for_caller)\n", ""),
    (r"\.asynchronous\.transport\b", ".blocking.transport"),
    (r" \| Awaitable\[\w+\]", ""),
    (r"\bAwaitable\[(\w+)\]", r"\1"),
    (r"\bAwaitable, ", ""),
    (r"from \.settled import settled\n", ""),
    (r"\bsettled\((.+)\)\n", r"\1\n"),
    # Parentheses that only an await needed.
    (r"\((self\._transport\.call_again\([^()]*(?:\([^()]*\)[^()]*)*\))\)\.json", r"\1.json"),
]


def in_order(line: re.Match[str]) -> str:
    """An import whose names have lost their prefix, sorted as the linter expects: constants, classes, functions."""
    names = sorted(line[2].split(", "), key=lambda name: (not name.isupper(), not name[0].isupper(), name.lower()))
    return line[1] + ", ".join(names)


def converted(text: str) -> str:
    """The text of a module without async."""
    for pattern, replacement in RULES:
        text = re.sub(pattern, replacement, text)
    text = re.sub(r"(?m)^(from \S+ import )(\w+(?:, \w+)+)$", in_order, text)
    head, rest = text.split("\n", 1)
    return f"{head}\n\n# Written by make_sync.py from _async: change that.\n{rest}"


def main() -> int:
    """Writes all modules; with --check only compares them."""
    stale = 0
    for source in sorted(PACKAGE.glob("**/_async/*.py")):
        if source.name in BY_HAND:
            continue
        target, text = source.parents[1] / "_sync" / source.name, converted(source.read_text())
        if target.exists() and target.read_text() == text:
            continue
        stale += 1
        if "--check" in sys.argv:
            print(f"{target} is not what make_sync.py writes")
        else:
            target.write_text(text)
    return stale if "--check" in sys.argv else 0


if __name__ == "__main__":
    sys.exit(main())
