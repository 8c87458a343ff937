"""Imports run one way, also those in functions and for type checking. Private names stay in their folder."""

import ast
from collections import defaultdict
from graphlib import TopologicalSorter
from importlib.util import resolve_name
from pathlib import Path

SOURCE = Path(__file__).parents[1] / "src"


def test_the_package_has_no_import_cycle():
    files = {
        ".".join(file.relative_to(SOURCE).with_suffix("").parts).removesuffix(".__init__"): file
        for file in SOURCE.glob("redfence/**/*.py")
    }
    graph = {module: set(imports(file, files)) for module, file in files.items()}
    assert "redfence._async.values" in graph["redfence._async.memory"]
    TopologicalSorter(graph).prepare()


def imports(file, modules):
    package = ".".join(file.relative_to(SOURCE).parent.parts)
    for node in ast.walk(ast.parse(file.read_text())):
        if isinstance(node, ast.ImportFrom) and node.level:
            origin = resolve_name("." * node.level + (node.module or ""), package)
            for alias in node.names:
                yield f"{origin}.{alias.name}" if f"{origin}.{alias.name}" in modules else origin


def test_no_folder_uses_the_private_attributes_of_another():
    trees = {file: ast.parse(file.read_text()) for file in SOURCE.glob("redfence/**/*.py")}
    declared = defaultdict(set)
    for file, tree in trees.items():
        declared[file.parent].update(attributes_declared_in(tree))
    # Other classes have attributes of these names too.
    of_leases = set(attributes_declared_in(trees[SOURCE / "redfence/_leases/grant.py"])) - {"_client", "_read"}
    ours = set().union(*declared.values()) - {"_replace"}
    older_than_linter = (SOURCE.parents[1] / "ruff.toml").read_text()
    uses = []
    for file, tree in trees.items():
        if f'"{file.relative_to(SOURCE.parents[1]).as_posix()}"' in older_than_linter:
            continue
        visible = declared[file.parent] | declared[SOURCE / "redfence"]
        # A subclass in another folder assigns and overrides these too.
        if file.parent.name != "_leases":
            visible -= of_leases
        for node in ast.walk(tree):
            if is_private(node) and not is_own(node) and node.attr in ours - visible:
                uses.append(f"{file.relative_to(SOURCE)}:{node.lineno} {node.attr}")
    assert uses == []


def is_private(node):
    return isinstance(node, ast.Attribute) and node.attr.startswith("_") and not node.attr.endswith("__")


def is_own(attribute):
    return ast.unparse(attribute.value) in ("self", "cls", "super()")


def attributes_declared_in(tree):
    for node in ast.walk(tree):
        if is_private(node) and is_own(node) and isinstance(node.ctx, ast.Store):
            yield node.attr
        for member in node.body if isinstance(node, ast.ClassDef) else ():
            if isinstance(member, (ast.FunctionDef, ast.AsyncFunctionDef)):
                yield member.name
            elif isinstance(member, ast.AnnAssign):
                yield ast.unparse(member.target)
            elif isinstance(member, ast.Assign):
                yield ast.unparse(member.targets[0])
