"""The guides' Python examples as writers. Only the key and the function that computes the value are replaced."""

import ast
import re
import threading
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from types import CodeType
from typing import Any

import redfence

ROOT = Path(__file__).parents[3]

# In Python 3.11, `ast.parse` raises a `SystemError` if another thread is parsing too.
PARSING = threading.Lock()


def blocks(page: Path) -> list[str]:
    return re.findall(r"^```python\n(.*?)^```", page.read_text(), re.DOTALL | re.MULTILINE)


@dataclass(frozen=True)
class Snippet:
    """The first block of a page that contains `passage`. `key` and `change` are texts of that block."""

    page: str
    passage: str
    key: str
    change: str

    def run(self, rf: Any, key: str, change: Any, *, is_async: bool = False, **names: Any) -> Any:
        """Returns a coroutine if `is_async`. `names` are the modules that the block imports, or a stand-in `lock`."""
        scope = {"redfence": redfence, "rf": rf, "key": key, "change": change, "lock": rf.lock, "print": _ignore}
        return eval(_compile(self, is_async), scope | names)


UPDATE = Snippet("memory.md", "rf.memory.update", '"visits"', "lambda count: (count or 0) + 1")
LOCKED_UPDATE = Snippet("memory.md", "lock=True", '"plan"', "revise")
LEASE_UPDATE = Snippet("locks.md", "add_step, lease=lease)", '"threads/42"', "add_step")
LEASE_AND_VERSION = Snippet("locks.md", "expected=item.version", '"threads/42"', "add_step")
REPEATED_BLOCK = Snippet("locks.md", "idempotency_key", '"threads/42"', "add_step")


@cache
def _compile(snippet: Snippet, is_async: bool) -> CodeType:
    text = next(block for block in blocks(ROOT / "docs/guides" / snippet.page) if snippet.passage in block)
    assert snippet.key in text and snippet.change in text, f"{snippet} does not match the page"
    text = text.replace(snippet.key, "key").replace(snippet.change, "change").replace("rf.lock(", "lock(")
    with PARSING:
        module = ast.parse(text)
    text = "\n".join(statement for statement in map(ast.unparse, module.body) if not _is_frame(statement))
    if is_async:
        text = re.sub(r"rf\.memory\.|change\(", r"await \g<0>", text).replace("with ", "async with ")
    return compile(text, snippet.page, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)


def _is_frame(statement: str) -> bool:
    """Whether it only prepares the example, or shows its result."""
    return bool(re.match(r"import |rf = |def change|print\(.*rf\.memory\.get", statement))


def _ignore(value: object) -> None:
    pass
