"""Prints a hash of the files that git pathspecs name, without their comments: fingerprint.py PATHSPEC...

Documentation that a macro or a decorator reads is kept, because it becomes a help text or a schema. Of Markdown,
the code blocks count, which tests run. Other files count whole: Redis names a Lua script by the digest of its bytes.
"""

import hashlib
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import tree_sitter_bash
import tree_sitter_python
import tree_sitter_rust
import tree_sitter_toml
from markdown_it import MarkdownIt
from tree_sitter import Language, Node, Parser, Query, QueryCursor

READS_DOCUMENTATION = re.compile(
    rb"\b(Parser|Args|Subcommand|ValueEnum|JsonSchema|ToSchema|IntoParams|utoipa|tool|tool_router)\b"
)
BLANK_LINE_ENDS = re.compile(rb"\s*\n")
# The proof's rules are S-expressions.
RULE_TOKENS = re.compile(rb';.*|"[^"]*"|[()]|[^\s();"]+')


class Syntax:
    """A language, with a query that captures its comments and its string literals."""

    def __init__(self, grammar: object, query: str) -> None:
        language = Language(grammar)
        self.parser = Parser(language)
        self.query = Query(language, query)

    def without_comments(self, source: bytes) -> bytes:
        """Also removes blank lines and trailing spaces, except in literals."""
        captures = QueryCursor(self.query).captures(self.parser.parse(source).root_node)
        comments = {node for node in captures.get("comment", []) if not has_effect(node)}
        nodes = comments.union(captures.get("literal", []))
        pieces = []
        code = b""
        position = 0
        for node in sorted(nodes, key=lambda node: (node.start_byte, -node.end_byte)):
            if node.start_byte < position:
                continue
            code += source[position : node.start_byte]
            position = node.end_byte
            if node in comments:
                code += b"\n" if text(node).endswith(b"\n") else b" "
            else:
                pieces += [BLANK_LINE_ENDS.sub(b"\n", code), text(node)]
                code = b""
        pieces.append(BLANK_LINE_ENDS.sub(b"\n", code + source[position:]))
        return b"".join(pieces).strip()


RUST = Syntax(
    tree_sitter_rust.language(),
    "[(line_comment) (block_comment)] @comment [(string_literal) (raw_string_literal)] @literal",
)
PYTHON = Syntax(
    tree_sitter_python.language(),
    "(comment) @comment (expression_statement . (string) @comment .) (string) @literal",
)
SHELL = Syntax(tree_sitter_bash.language(), "(comment) @comment [(string) (raw_string) (heredoc_body)] @literal")
TOML = Syntax(tree_sitter_toml.language(), "(comment) @comment (string) @literal")
BY_SUFFIX = {".rs": RUST, ".py": PYTHON, ".toml": TOML}
BY_FIRST_LINE = {b"#!/usr/bin/env python": PYTHON, b"#!/usr/bin/env bash": SHELL, b"# Sourced by": SHELL}


def text(node: Node) -> bytes:
    return node.text or b""


def with_ancestors(node: Node | None) -> Iterator[Node]:
    while node is not None:
        yield node
        node = node.parent


def attributes(node: Node) -> Iterator[Node]:
    """The attributes of a Rust item, given the item or one of its comments."""
    while node.type in ("attribute_item", "line_comment") and node.next_sibling is not None:
        node = node.next_sibling
    before = node.prev_sibling
    while before is not None and before.type in ("attribute_item", "line_comment"):
        if before.type == "attribute_item":
            yield before
        before = before.prev_sibling


def has_effect(comment: Node) -> bool:
    if comment.type == "string":
        return any(
            node.type == "decorated_definition" and b"tool" in text(node.children[0])
            for node in with_ancestors(comment)
        )
    if text(comment).startswith(b"///"):
        around = (attribute for node in with_ancestors(comment) for attribute in attributes(node))
        return any(READS_DOCUMENTATION.search(text(attribute)) for attribute in around)
    return text(comment).startswith(b"#!")


def significant(path: Path) -> bytes:
    """What in a file can change the result of a check."""
    source = path.read_bytes()
    if path.suffix == ".md":
        tokens = MarkdownIt().disable("inline").parse(source.decode())
        return "".join(token.content for token in tokens if token.type == "fence").encode()
    if path.suffix == ".rules":
        return b" ".join(token for token in RULE_TOKENS.findall(source) if not token.startswith(b";"))
    by_first_line = (syntax for start, syntax in BY_FIRST_LINE.items() if source.startswith(start))
    syntax = BY_SUFFIX.get(path.suffix) or next(by_first_line, None)
    return syntax.without_comments(source) if syntax else source


def main() -> None:
    # A pathspec that matches nothing is an error: the files that it stood for would go unnoticed.
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--error-unmatch", "--"]
    listed = subprocess.run(command + sys.argv[1:], stdout=subprocess.PIPE, text=True, check=False)
    if listed.returncode != 0:
        sys.exit("Cannot list the inputs of the long checks. They need a git checkout.")
    digest = hashlib.sha256()
    for name in sorted(set(listed.stdout.split("\0"))):
        path = Path(name)
        if path.is_file():
            digest.update(name.encode() + hashlib.sha256(significant(path)).digest())
    print(digest.hexdigest()[:16])


if __name__ == "__main__":
    main()
