"""Finds what the author of a pydantic class has declared about its JSON: excluded fields and serializers.

What these leave out or change is no silent loss, so it is no reason to refuse an event.
"""

from collections import deque
from collections.abc import Iterator
from typing import Any, Final

from .differences import IsSame
from .plain_values import cache_by_class, fields_of, is_record

_FORMAT_OPTIONS: Final = frozenset({"ser_json_temporal", "ser_json_bytes"})


def select_sent_fields(record: Any) -> dict[str, Any]:
    """Return the fields of a dataclass or model, without those that it excludes from its JSON."""
    fields = fields_of(record)
    for name, field in _list_excludable(type(record)):
        if field.exclude or field.exclude_if(fields.get(name)):
            fields.pop(name, None)
    return fields


def choose_comparisons(record: Any) -> dict[str, IsSame]:
    """Return the comparison for each field that is excluded or has a serializer, for `difference`."""
    comparisons = _find_serialized(type(record))
    if not _list_excludable(type(record)):
        return comparisons
    excluded = fields_of(record).keys() - select_sent_fields(record).keys()
    return comparisons | dict.fromkeys(excluded, lambda sent, arrived: True)


def _is_rewritten(sent: Any, arrived: Any) -> bool:
    """Accept what a serializer has written, but look into it for lost subclasses and private attributes."""
    if is_record(type(sent)):
        return not (is_record(type(arrived)) and isinstance(sent, type(arrived)))
    has_parts = type(sent) is type(arrived) and isinstance(sent, dict | list | tuple | deque)
    return not (has_parts and len(sent) == len(arrived))


@cache_by_class
def _list_excludable(cls: type) -> list[tuple[str, Any]]:
    fields = vars(cls).get("__pydantic_fields__", {})
    return [(name, field) for name, field in fields.items() if field.exclude or field.exclude_if]


@cache_by_class
def _find_serialized(cls: Any) -> dict[str, IsSame]:
    """Return the comparison for each field that has a serializer. pydantic's schema has them, however declared."""
    if (schema := vars(cls).get("__pydantic_core_schema__")) is None:
        return {}
    definitions = {node["ref"]: node for node in schema.get("definitions", ())}
    node = next((node for node in _iter_nodes(dict(schema), definitions, cls) if node.get("cls") is cls), {})
    if cls.__pydantic_decorators__.model_serializers or _FORMAT_OPTIONS & node.get("config", {}).keys():
        return dict.fromkeys(cls.__pydantic_fields__, _is_rewritten)

    if node.get("root_model"):
        node = {"fields": {"root": node["schema"]}}
    while "schema" in node:  # Validators wrap the schema that has the fields.
        node = node["schema"]
    fields = node.get("fields", {})
    pairs = fields.items() if type(fields) is dict else ((field["name"], field) for field in fields)
    return {name: _is_rewritten for name, field in pairs if any(map(_is_declared, _iter_nodes(field, definitions)))}


def _iter_nodes(schema: Any, definitions: dict[str, Any], owner: Any = None) -> Iterator[dict[str, Any]]:
    """Yield the parts of a schema, without entering pydantic's classes other than `owner`."""
    pending = [schema]
    seen = set()
    while pending:
        node = pending.pop()
        if type(node) not in (dict, list, tuple) or id(node) in seen:
            continue
        seen.add(id(node))
        if type(node) is not dict:
            pending += node
            continue

        yield node
        if node.get("cls") is owner or not hasattr(node.get("cls"), "__pydantic_fields__"):
            pending += [*node.values(), definitions.get(str(node.get("schema_ref")))]


def _is_declared(node: dict[str, Any]) -> bool:
    """Return whether a schema excludes a field, or has a serializer that is not one of pydantic's own."""
    serialization = node.get("serialization")
    function = serialization.get("function") if type(serialization) is dict else None
    module = getattr(getattr(function, "func", function), "__module__", None) or ""  # A `partial` has a `func`.
    has_serializer = function is not None and not module.startswith("pydantic.")
    return has_serializer or bool(node.get("serialization_exclude"))
