"""Describes the JSON that an annotation accepts as a JSON schema. Plain annotations need no pydantic for that."""

import logging
from types import NoneType
from typing import Any, Final

from ...client.values.converter import MAPPINGS, SEQUENCES, Converter, find_converter

log = logging.getLogger("penstock")

type Schema = dict[str, Any]

DEPTH_MAX: Final = 8  # An alias may contain itself.
_TYPE_NAMES: Final = {NoneType: "null", bool: "boolean", int: "integer", float: "number", str: "string"}
_ARRAY_TYPES: Final = {"ndarray": "array", "MaskedArray": "array", "DataFrame": "object"}


def make_schema(annotation: Any, definitions: dict[str, Schema], ref_template: str = "#/$defs/{model}") -> Schema:
    """Return the JSON schema of an annotation, which is empty if the annotation cannot be described.

    The schemas of classes are added to `definitions`, and are referred to with `ref_template`.
    """
    return _SchemaMaker(definitions, ref_template).describe(find_converter(annotation), 0)


class _SchemaMaker:
    def __init__(self, definitions: dict[str, Schema], ref_template: str) -> None:
        self._definitions = definitions
        self._ref_template = ref_template

    def describe(self, converter: Converter, depth: int) -> Schema:
        """Return the schema of a converter's annotation, which is nested `depth` levels deep."""
        cls = converter.cls
        if cls in (Any, object, bytes) or depth > DEPTH_MAX:
            return {}
        if cls in _TYPE_NAMES:
            return {"type": _TYPE_NAMES[cls]}
        if converter.options and {*map(type, converter.options)} <= _TYPE_NAMES.keys():
            return {"enum": [*converter.options]}
        if not (converter.is_union or cls in SEQUENCES or cls in MAPPINGS):
            return self._ask_pydantic(converter)

        parts = [self.describe(argument, depth + 1) for argument in converter.arguments]
        if converter.is_union:
            return {"anyOf": parts}
        if converter.is_fixed_tuple:
            return {"type": "array", "prefixItems": parts, "minItems": len(parts), "maxItems": len(parts)}
        if cls in SEQUENCES:
            return {"type": "array", "items": parts[0] if parts else {}}
        return {"type": "object", "additionalProperties": parts[1] if len(parts) > 1 else True}

    def _ask_pydantic(self, converter: Converter) -> Schema:
        """Return the schema of a class such as a dataclass or a date, and add the definitions to which it refers."""
        if (schema := _describe_array(converter.cls)) is not None:
            return schema

        from pydantic import ConfigDict, TypeAdapter
        from pydantic.json_schema import GenerateJsonSchema

        class LenientGenerator(GenerateJsonSchema):
            def is_instance_schema(self, schema: Any) -> Schema:
                return _describe_array(schema["cls"]) or {}

            def handle_invalid_for_json_schema(self, schema: Any, error_info: str) -> Schema:
                return {}

        try:
            # Inside a list, a dataclass inherits the configuration, and becomes a definition.
            annotation: Any = list[converter.annotation]  # type: ignore[name-defined]
            adapter: TypeAdapter[Any] = TypeAdapter(annotation, config=ConfigDict(arbitrary_types_allowed=True))
            whole = adapter.json_schema(ref_template=self._ref_template, schema_generator=LenientGenerator)
        except Exception:  # For example, a field names a class that only type checkers import.
            log.debug("an annotation has no JSON schema", exc_info=True)
            return {"type": "object"} if converter.is_dataclass else {}
        self._definitions |= whole.get("$defs", {})
        return dict(whole["items"])


def _describe_array(cls: Any) -> Schema | None:
    """Return the schema of a NumPy array or a pandas data frame, or None for any other class."""
    is_of_library = cls.__module__.partition(".")[0] in ("numpy", "pandas")
    if is_of_library and cls.__name__ in _ARRAY_TYPES:
        return {"type": _ARRAY_TYPES[cls.__name__]}
    return None
