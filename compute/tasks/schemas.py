"""Describes the arguments of a pool's tasks as JSON schemas, which `penstock web` puts into /openapi.json."""

import json
import logging
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Final

from ...protocol.limits import HEADER_BYTES, SCHEMA_MAX
from .annotation_schemas import Schema, make_schema

if TYPE_CHECKING:
    from .task import Task

log = logging.getLogger("penstock")

SCHEMAS_MAX: Final = HEADER_BYTES // 2  # The schemas and outlines of a pool leave the rest for its other fields.
ANY_ARGUMENTS: Final = '{"type":"object"}'


def format_schemas(tasks: Iterable[Task[..., Any] | None], outline_length: int) -> list[str]:
    """Return the schema of each task, or "" for None. A schema that does not fit into a report allows any arguments.

    `outline_length` is the number of characters that the report needs for the tasks' outlines.
    """
    remaining = SCHEMAS_MAX - outline_length
    schemas = []
    for task in tasks:
        schema = "" if task is None else _format_schema(task)
        if schema and len(schema) > min(SCHEMA_MAX, remaining):
            schema = ANY_ARGUMENTS
        schemas.append(schema)
        remaining -= len(schema)
    return schemas


def _format_schema(task: Task[..., Any]) -> str:
    try:
        return json.dumps(_describe_arguments(task), allow_nan=False, separators=(",", ":"))
    except Exception:  # Evaluating an annotation runs the user's code, which must not stop the pool's reports.
        log.warning("/openapi.json cannot describe the arguments of the task %s", task.name, exc_info=True)
        return ANY_ARGUMENTS


def _describe_arguments(task: Task[..., Any]) -> Schema:
    """Return the schema of a task's arguments. It leaves out the parameters' defaults, which may be private."""
    if (signature := task._signature) is None:
        return {"type": "object"}

    definitions: dict[str, Schema] = {}
    names = [parameter.name for parameter in signature.parameters.all if parameter.name in signature.parameter_names]
    names += signature.parameter_names - {*names}  # This is the key of `*args`.
    properties = {}
    for name in names:
        # A decorator that converts an argument decides what it accepts.
        annotation = Any if name in signature.parameters.converted else signature.hints.get(name, Any)
        properties[name] = make_schema(annotation, definitions)

    schema = {"title": task.name, "type": "object", "properties": properties}
    schema["required"] = [name for name in names if name in signature.required_names]
    return schema | {"additionalProperties": signature.takes_any, "$defs": definitions}
