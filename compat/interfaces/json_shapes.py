"""The shape of JSON data, from a sample or from a JSON Schema."""

import json
from collections.abc import Iterator
from typing import Any

from .facts import at_most

# Programs branch on the values of these top-level fields.
DISCRIMINATORS = ("schema", "state", "outcome", "code")

CONSTRAINTS = (
    *("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"),
    *("minLength", "maxLength", "pattern", "minItems", "maxItems", "format", "additionalProperties"),
)


def of_sample(name: str, document: Any) -> Iterator[str]:
    yield from (f"{name} .{key} = {document[key]}" for key in DISCRIMINATORS if key in document)
    yield from _of_value(f"{name} ", document)


def _of_value(path: str, value: Any) -> Iterator[str]:
    if isinstance(value, dict):
        for key, field in value.items():
            yield f"{path}.{key}"
            yield from _of_value(f"{path}.{key}", field)
    elif isinstance(value, list):
        for element in value:
            yield from _of_value(f"{path}[]", element)
    elif value is not None:
        yield f"{path}: {type(value).__name__}"


def of_request(path: str, schema: Any, root: Any) -> Iterator[str]:
    """A request schema may accept more, and may require less."""
    forms = _alternatives(schema, root)
    for form in forms:
        yield from (f"{path} accepts {type_}" for type_ in _types(form))
        yield from (f"{path} default {json.dumps(form[key])}" for key in ("default", "x-default") if key in form)
    yield from (f"{path} accepts value {value}" for value in _values(forms))
    rules = [f"{key}={json.dumps(form[key])}" for form in forms for key in CONSTRAINTS if key in form]
    rules += [f".{key}" for form in forms for key in form.get("required", [])]
    yield at_most(f"{path} requires", rules + ["a listed value"] * bool(_values(forms)))
    for step, child in _children(forms):
        yield from of_request(path + step, child, root)


def of_response(path: str, schema: Any, root: Any) -> Iterator[str]:
    """A response schema may gain fields. Its fields may not gain types or become optional."""
    forms = _alternatives(schema, root)
    yield at_most(f"{path} types", (type_ for form in forms for type_ in _types(form)))
    yield from (f"{path} may be {value}" for value in _values(forms))
    yield from (f"{path}.{key} always present" for form in forms for key in form.get("required", []))
    for step, child in _children(forms):
        yield from of_response(path + step, child, root)


def _alternatives(schema: Any, root: Any) -> list[Any]:
    """Rewrites a schema as alternatives without `$ref`, `allOf`, `anyOf` or `oneOf`."""
    if isinstance(schema, bool):
        return [{}] if schema else []
    factors = [[part] for part in schema.get("allOf", [])]
    factors += [schema[key] for key in ("oneOf", "anyOf") if key in schema]
    if "$ref" in schema:
        target = root
        for step in schema["$ref"].split("/")[1:]:
            target = target[step]
        factors.append([target])
    forms = [schema]
    for choices in factors:
        forms = [_merged(form, other) for form in forms for each in choices for other in _alternatives(each, root)]
    return forms


def _merged(a: Any, b: Any) -> Any:
    properties = a.get("properties", {}) | b.get("properties", {})
    return b | a | {"properties": properties, "required": a.get("required", []) + b.get("required", [])}


def _types(form: Any) -> list[str]:
    types = form.get("type", "any")
    return [types] if isinstance(types, str) else list(types)


def _values(forms: list[Any]) -> list[Any]:
    constants = [form["const"] for form in forms if "const" in form]
    return constants + [value for form in forms for value in form.get("enum", [])]


def _children(forms: list[Any]) -> list[tuple[str, Any]]:
    children: dict[str, list[Any]] = {}
    for form in forms:
        for key, child in form.get("properties", {}).items():
            children.setdefault(f".{key}", []).append(child)
        if "items" in form:
            children.setdefault("[]", []).append(form["items"])
    return [(step, {"anyOf": choices}) for step, choices in children.items()]
