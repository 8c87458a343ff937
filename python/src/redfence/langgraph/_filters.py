"""Translates LangGraph's values and search filters into the JSON that the server evaluates."""

from __future__ import annotations

import math
import sys
from collections.abc import Container, Mapping
from datetime import date, time
from typing import Any
from uuid import UUID

_OPERATORS = ("$eq", "$ne", "$gt", "$gte", "$lt", "$lte", "$in", "$nin")


def to_json(value: Any) -> Any:
    """Converts dates, times and UUIDs to strings, as LangGraph's database stores do."""
    if isinstance(value, Mapping):
        return {name: to_json(field) for name, field in value.items()}
    if isinstance(value, (list, tuple)):
        return [to_json(element) for element in value]
    if isinstance(value, (date, time)):
        return value.isoformat()
    return str(value) if isinstance(value, UUID) else value


def dotted_names(filter: Mapping[str, Any]) -> list[str]:
    """The names that can be either a path or a field."""
    return [name for name in filter if "." in name]


def translate(filter: Mapping[str, Any], fields: Container[str]) -> dict[str, Any]:
    """Returns the server's form of `filter`, or raises `ValueError`.

    LangGraph's stores disagree about `a.b`: it is a path on SQLite and a field name elsewhere. Here it is a path
    unless it is one of `fields`.
    """
    translated: dict[str, Any] = {}
    for name, wanted in to_json(filter).items():
        for segment in reversed([name] if name in fields else name.split(".")):
            wanted = {segment: wanted}
        _merge(translated, _conditions(wanted))
    return translated


def _conditions(wanted: Any) -> dict[str, Any]:
    if not isinstance(wanted, dict):
        wanted = {"$eq": wanted}
    conditions: dict[str, Any] = {}
    for name, part in wanted.items():
        _merge(conditions, _comparison(name, part) if str(name).startswith("$") else {name: _conditions(part)})
    return conditions


def _comparison(operator: str, operand: Any) -> dict[str, Any]:
    if operator not in _OPERATORS:
        raise ValueError(f"unsupported filter operator {operator!r}; use one of {', '.join(_OPERATORS)}")
    if not isinstance(operand, float) or math.isfinite(operand):
        return {operator: operand}
    # JSON has neither NaN, which differs from everything, nor infinity.
    if math.isnan(operand):
        return {"$nin" if operator == "$ne" else "$in": []}
    return {operator: math.copysign(sys.float_info.max, operand)}


def _merge(target: dict[str, Any], conditions: dict[str, Any]) -> None:
    for name, part in conditions.items():
        if name not in _OPERATORS:
            _merge(target.setdefault(name, {}), part)
        elif target.setdefault(name, part) != part:
            raise ValueError(f"the filter applies {name} to the same field twice")
