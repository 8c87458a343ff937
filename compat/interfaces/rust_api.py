"""The public Rust API, from rustdoc JSON.

Items are named by a public path, so moving one between private modules, or between the crates,
changes no fact.

Not covered: values of constants, `Send` on futures, which feature enables an item, and the `mutants` build.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Set
from dataclasses import dataclass
from functools import partial
from typing import Any

from .facts import at_most
from .rust_syntax import Syntax, tagged

# A crate's name and an item's ID in that crate's JSON.
Key = tuple[str, int]

# The format is unstable. Read rustdoc's changes to it before you accept another version.
FORMAT_VERSION, RUST_VERSION = 57, "1.95"

UNSTABLE_TRAITS = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}

# The paths of redfence-proto. An item is described under another path if it has one.
PROTOCOL = ("redfence_proto::", "redfence::proto::")


def facts(crates: list[Any], released: Set[str] = frozenset()) -> Iterator[str]:
    """An item with several paths is described under the one that `released` uses."""
    exports = _Exports(crates, released)
    for key, paths in exports.paths.items():
        yield from _facts_of(exports, key, paths)


def _facts_of(exports: "_Exports", key: Key, paths: set[str]) -> Iterator[str]:
    name = exports.name(*key)
    yield from (f"{path} is {name}" for path in paths - {name})
    describer = _Describer(partial(exports.item, key[0]), Syntax(partial(exports.name, key[0])))
    yield from describer.describe(name, exports.item(*key))


class _Exports:
    """Every public path of every item, following re-exports across the crates."""

    def __init__(self, crates: list[Any], released: Set[str]) -> None:
        if other := {crate["format_version"] for crate in crates} - {FORMAT_VERSION}:
            raise RuntimeError(
                f"rustdoc wrote JSON in format {other.pop()}, and this check reads format {FORMAT_VERSION}. "
                f"Run it with Rust {RUST_VERSION}, for example by setting RUSTUP_TOOLCHAIN={RUST_VERSION}."
            )
        self.crates = {crate["index"][str(crate["root"])]["name"]: crate for crate in crates}
        self.released = {fact.split()[0] for fact in released if fact.split()[1] != "is"}
        self.definitions = {
            (entry["kind"], *entry["path"]): (name, int(id_))
            for name, crate in self.crates.items()
            for id_, entry in crate["paths"].items()
            if entry["crate_id"] == 0 and id_ in crate["index"]
        }
        self.paths: dict[Key, set[str]] = defaultdict(set)
        for name, crate in self.crates.items():
            self._export(name, (name, crate["root"]))

    def item(self, crate: str, id_: int) -> Any:
        return self.crates[crate]["index"][str(id_)]

    def name(self, crate: str, id_: int) -> str:
        key = self._resolve(crate, id_)
        if key and key in self.paths:
            return min(self.paths[key], key=self._preference)
        # Other crates may reorganize their private modules.
        origin, *_, last = self.crates[crate]["paths"][str(id_)]["path"]
        return str(last) if origin in ("core", "alloc", "std") else f"{origin}::{last}"

    def _preference(self, path: str) -> tuple[bool, bool, int, str]:
        return path not in self.released, path.startswith(PROTOCOL), len(path), path

    def _resolve(self, crate: str, id_: int) -> Key | None:
        entry = self.crates[crate]["paths"].get(str(id_))
        if entry and entry["crate_id"] != 0:
            return self.definitions.get((entry["kind"], *entry["path"]))
        return crate, id_

    def _export(self, path: str, key: Key) -> None:
        self.paths[key].add(path)
        self._export_children(path, key)

    def _export_children(self, path: str, key: Key) -> None:
        crate = key[0]
        for id_ in self.item(*key)["inner"].get("module", {}).get("items", []):
            child = self.item(crate, id_)
            if use := child["inner"].get("use"):
                target = self._resolve(crate, use["id"])
                if target and use["is_glob"]:
                    self._export_children(path, target)
                else:
                    self._export(f"{path}::{use['name']}", target or (crate, id_))
            elif child["visibility"] == "public" and child["name"]:
                self._export(f"{path}::{child['name']}", (crate, id_))


@dataclass
class _Describer:
    item: Callable[[int], Any]
    syntax: Syntax

    def describe(self, name: str, item: Any) -> Iterator[str]:
        kind, it = tagged(item["inner"])
        generics = self.syntax.generics(it["generics"]) if isinstance(it, dict) and "generics" in it else ""
        exhaustive = "non_exhaustive" not in item["attrs"]
        match kind:
            case "function":
                header = it["header"]
                qualifiers = "async " * header["is_async"] + "unsafe " * header["is_unsafe"]
                yield f"{name} {qualifiers}fn{generics}{self.syntax.signature(it['sig'])}"
                if header["is_const"]:
                    yield f"{name} const fn"
            case "struct" | "variant":
                yield f"{name} {kind}{generics}"
                yield from self._fields(name, it["kind"], exhaustive)
                yield from self._impls(name, it.get("impls", []))
            case "enum":
                yield f"{name} enum{generics}"
                yield from self._members(name, it["variants"])
                if exhaustive:
                    yield at_most(f"{name} variants", (self.item(id_)["name"] for id_ in it["variants"]))
                yield from self._impls(name, it["impls"])
            case "trait":
                yield f"{name} {'unsafe ' * it['is_unsafe']}trait{generics}({self.syntax.bounds(it['bounds'])})"
                yield from self._members(name, it["items"])
                members = map(self.item, it["items"])
                yield at_most(f"{name} requires", (each["name"] for each in members if _is_required(each)))
                if it["is_dyn_compatible"]:
                    yield f"{name} dyn compatible"
                yield from self._impls(name, it["implementations"])
            case "assoc_type":
                yield f"{name} type{generics}({self.syntax.bounds(it['bounds'])})"
            case "type_alias" | "constant" | "assoc_const" | "static":
                yield f"{name} {kind}{generics} {self.syntax.type(it['type'])}"
            case _:
                yield f"{name} {kind}"

    def _members(self, name: str, ids: list[int]) -> Iterator[str]:
        for member in map(self.item, ids):
            yield from self.describe(f"{name}::{member['name']}", member)

    def _fields(self, name: str, layout: Any, exhaustive: bool) -> Iterator[str]:
        form, it = tagged(layout)
        if isinstance(it, dict):
            form, ids, private = "named", it["fields"], it["has_stripped_fields"]
        else:
            ids = it or []
            private = None in ids
        fields = [self.item(id_) for id_ in ids if id_ is not None]
        for field in fields:
            yield f"{name}.{field['name']} field {self.syntax.type(field['inner']['struct_field'])}"
        if exhaustive and not private:
            yield at_most(f"{name} {form} fields", (field["name"] for field in fields))

    def _impls(self, name: str, ids: list[int]) -> Iterator[str]:
        for it in (self.item(id_)["inner"]["impl"] for id_ in ids):
            if it["blanket_impl"] or it["is_negative"]:
                continue
            generics, target = self.syntax.generics(it["generics"]), self.syntax.type(it["for"])
            suffix = "" if target == name else f" for {target}"
            if not it["trait"]:
                context = f" in impl{generics}{suffix}" if suffix else ""
                yield from (fact + context for fact in self._members(name, it["items"]))
            elif (trait := self.syntax.path(it["trait"])) not in UNSTABLE_TRAITS:
                fact = f"{name} impl{generics} {trait}{suffix}"
                yield fact
                for member in map(self.item, it["items"]):
                    if associated := member["inner"].get("assoc_type"):
                        yield f"{fact} with {member['name']} = {self.syntax.type(associated['type'])}"


def _is_required(trait_item: Any) -> bool:
    kind, it = tagged(trait_item["inner"])
    return not it[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]]
