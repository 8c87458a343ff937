"""The manual teaches only the writes that need no further conditions."""

import re

from snippets import ROOT, blocks


def test_an_example_that_writes_what_it_has_read_passes_the_version() -> None:
    pages = [*ROOT.glob("README*.md"), ROOT / "python/README.md", *(ROOT / "docs").rglob("*.md")]
    programs = [block for page in pages for block in blocks(page)]
    programs += [example.read_text() for example in (ROOT / "python/examples").glob("*.py")]
    write_after_read = r"memory\.(?:read|get)\(([^,)]+)(?s:.*?)(memory\.write\(\1,.*)"
    writes = [write for program in programs for _, write in re.findall(write_after_read, program)]
    assert writes
    # The guide to locks shows this one as a mistake.
    mistake = 'memory.write("a", count + 1)  # instead: add("a", 1)'
    assert [write for write in writes if "expected=" not in write] == [mistake]
