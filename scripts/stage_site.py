"""Copies the manual, and every file that it links to, into one folder that mdBook can build.

    explore describe | python3 scripts/stage_site.py FOLDER

The pages are written for the repository, where a link can lead to any file. mdBook renders only the chapters below
its source folder, so each linked file gets a place there, and each link is rewritten to that place:

    docs/PATH                     PATH
    another Markdown file, image  repository/PATH
    any other file, or a folder   source/PATH.md, a page that shows its text or lists its files

Pages that docs/SUMMARY.md does not list go under a last chapter, "Linked files".

The page of scenarios and the explorer's lessons are not in the repository: scripts/site generates them afterwards.
Citations of scenarios, and links to the lessons of a running explorer, are rewritten to lead there.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
DOCS = ROOT / "docs"
SUMMARY = DOCS / "SUMMARY.md"
CONFIGURATION = [DOCS / "book.toml", DOCS / "site.css"]

# mdBook does not render SUMMARY.md, and browsers look for an index.
RENAMED = {"README.md": "index.md", "SUMMARY.md": "contents.md"}
# These pages link to the API references, which scripts/site generates.
API_REFERENCES = {
    DOCS / "reference/rust.md": "api/rust/redfence/index.html",
    ROOT / "python/README.md": "api/python/redfence.html",
}
# The page of scenarios, which scripts/site also generates, and the entry of the contents that it follows.
SCENARIOS = Path("reference/scenarios.md")
BEFORE_SCENARIOS = "(reference/redlock-failures.md)\n"
IMAGES = {".png", ".svg"}
LANGUAGES = {".py": "python", ".rs": "rust", ".yml": "yaml", ".toml": "toml", ".lua": "lua", ".conf": "nginx"}

# Code is matched first, so that text in it which looks like a link stays as it is.
CODE_OR_LINK = re.compile(r'(?ms:^ *```.*?^ *```)|`[^`\n]*`|(?P<opening>\]\(| src=")(?P<path>[^)"#:\s]+)(?=[)"#])')
# A page links once to the section on scenarios, and otherwise prints their names as code. Code blocks and other links
# are matched first, so that they stay as they are.
CITATION = re.compile(
    r"(?ms:^ *```.*?^ *```)|\[(?P<text>[^\]\n]*)\]\((?P<target>[^)\s]*)\)|`(?P<name>[^`\n]*)`"
)
SERVED_LESSON = re.compile(r"\]\(http://127\.0\.0\.1:3000/tour/(?P<name>[a-z-]+)\)")


def place(file: Path) -> Path:
    """Where a file of the repository goes, relative to the book's source folder."""
    if file.is_dir() or not (file.is_relative_to(DOCS) or file.suffix in {".md", *IMAGES}):
        return Path("source", f"{file.relative_to(ROOT)}.md")
    path = file.relative_to(DOCS) if file.is_relative_to(DOCS) else "repository" / file.relative_to(ROOT)
    return path.with_name(RENAMED.get(path.name, path.name))


def relink(text: str, file: Path) -> tuple[str, list[Path]]:
    """Returns the text of `file` with the site's links, and the files that they lead to."""
    targets = []

    def rewrite(found: re.Match[str]) -> str:
        if found["path"] is None:
            return found[0]
        target = Path(os.path.normpath(file.parent / found["path"]))
        if not (target.is_relative_to(ROOT) and target.exists()):
            sys.exit(f"{file.relative_to(ROOT)}: the link to {found['path']} leads to no file of the repository")
        targets.append(target)
        return found["opening"] + os.path.relpath(place(target), place(file).parent)

    return CODE_OR_LINK.sub(rewrite, text), targets


def link_generated_pages(text: str, file: Path, names: set[str]) -> str:
    """Makes the `names` of scenarios and the links to served lessons lead to the site's pages for them."""
    scenarios = os.path.relpath(SCENARIOS, place(file).parent)
    lessons = os.path.relpath("explorer", place(file).parent)

    def cite(found: re.Match[str]) -> str:
        if found["name"] in names:
            return f"[{found[0]}]({scenarios}#{found['name']})"
        if not (found["target"] or "").endswith("model.md#scenarios"):
            return found[0]
        name = found["text"].removesuffix("`").rpartition("`")[2]
        return f"[{found['text']}]({scenarios}{f'#{name}' if name in names else ''})"

    text = CITATION.sub(cite, text)
    return SERVED_LESSON.sub(rf"]({lessons}/\g<name>.html)", text)


def markdown(file: Path) -> str:
    """The page for a Markdown file, a source file or a folder. Its links are relative to the parent of `file`."""
    title = f"# {file.relative_to(ROOT)}\n\n"
    if file.is_dir():
        tracked = subprocess.check_output(["git", "ls-files"], cwd=file, text=True).splitlines()
        names = sorted({Path(path).parts[0] for path in tracked})
        return title + "".join(f"- [`{name}`]({file.name}/{name})\n" for name in names)
    text = file.read_text(encoding="utf-8")
    if file.suffix == ".md":
        return text
    fence = "`" * max([3, *(len(run) + 1 for run in re.findall("`+", text))])
    return f"{title}{fence}{LANGUAGES.get(file.suffix, 'text')}\n{text.rstrip()}\n{fence}\n"


def with_site_link(text: str, file: Path) -> str:
    """Puts a link to the explorer below the title of a page of the tour, and one to its API below that of a client."""
    if file in API_REFERENCES:
        label, target = "API reference", os.path.relpath(API_REFERENCES[file], place(file).parent)
    elif file.parent == DOCS / "tour":
        label = "Step through the lessons" if file.name == "README.md" else "Step through this lesson"
        target = f"../explorer/{place(file).stem}.html"
    else:
        return text
    link = f'<p><a class="lesson" href="{target}">{label}</a></p>'
    title, _, rest = text.partition("\n")
    return f"{title}\n\n{link}\n{rest}"


def stage(book: Path, scenarios: str) -> None:
    names = set(re.findall(r"(?m)^### (\S+)$", scenarios))
    source = book / "src"
    source.mkdir(parents=True)
    for file in CONFIGURATION:
        shutil.copy(file, book)

    summary, chapters = relink(SUMMARY.read_text(encoding="utf-8"), SUMMARY)
    pending, staged = list(chapters), set()
    while pending:
        file = pending.pop()
        if file in staged:
            continue
        staged.add(file)
        copy = source / place(file)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if copy.suffix != ".md":
            shutil.copy(file, copy)
            continue
        text = markdown(file)
        if file.is_dir() or file.suffix == ".md":
            text, targets = relink(text, file)
            text = link_generated_pages(text, file, names)
            pending += targets
        copy.write_text(with_site_link(text, file), encoding="utf-8")

    (source / SCENARIOS).write_text(scenarios, encoding="utf-8")
    others = sorted(file for file in staged.difference(chapters) if place(file).suffix == ".md")
    entries = [f"- [{file.relative_to(ROOT)}]({place(file)})\n" for file in others]
    index = "# Linked files\n\nThe manual links to these files of the repository.\n\n" + "".join(entries)
    (source / "linked-files.md").write_text(index, encoding="utf-8")
    if BEFORE_SCENARIOS not in summary:
        sys.exit(f"docs/SUMMARY.md has no entry {BEFORE_SCENARIOS.strip()}, which the page of scenarios follows")
    summary = summary.replace(BEFORE_SCENARIOS, f"{BEFORE_SCENARIOS}- [Model scenarios]({SCENARIOS})\n")
    summary += "- [Linked files](linked-files.md)\n" + "".join(f"  {entry}" for entry in entries)
    (source / "SUMMARY.md").write_text(summary, encoding="utf-8")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    stage(Path(sys.argv[1]), sys.stdin.read())
