"""Writes the API reference of the Python client with pdoc.

    python scripts/python_reference.py FOLDER

By itself, pdoc shows only the exported names, without inherited methods. That omits every method of `Client`, and the
classes that those return, because both are defined in private modules.
"""

import importlib
import sys
from pathlib import Path

import pdoc.doc
import pdoc.render

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "python/src"))

# The classes that the client's methods return, by module. Their async forms have the same methods.
RETURNED = {
    "_sync.leases": ["Lock", "Semaphore", "ReadWriteLock", "Locks", "Handover"],
    "_sync.election": ["Election", "Campaign"],
    "_sync.memory": ["Memory", "Item"],
    "_sync.recipes": ["Budget", "Reservation", "Account", "Tasks", "Claim", "OpenTask", "DeadTask", "TaskStatus"],
}


def documented_package() -> pdoc.doc.Module:
    package = importlib.import_module("redfence")
    for module, names in RETURNED.items():
        for name in names:
            setattr(package, name, getattr(importlib.import_module(f"redfence.{module}"), name))
            package.__all__.append(name)
    page = pdoc.doc.Module(package)
    for member in page.members.values():
        if isinstance(member, pdoc.doc.Class):
            member.own_members = [each for each in member.members.values() if each.taken_from[0].startswith("redfence")]
    return page


def write(folder: Path) -> None:
    pdoc.render.configure(docformat="markdown", search=False, show_source=False)
    page = documented_package()
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "redfence.html").write_text(pdoc.render.html_module(page, {"redfence": page}), encoding="utf-8")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    write(Path(sys.argv[1]))
