"""Imports run one way, including those inside functions and those for type checking."""

import ast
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
