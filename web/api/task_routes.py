"""Adds the tasks of the running pools to the OpenAPI document, as routes that describe their arguments."""

import json
import logging
import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, Final

from .bodies import JSON

log = logging.getLogger("penstock")

ROUTES: Final = ("call", "jobs")
COMPONENTS: Final = "#/components/schemas/"
DEFINITIONS: Final = "#/$defs/"


def with_task_routes(
    document: Mapping[str, Any], prefix: str, rows: Iterable[tuple[str, str, bool, str]]
) -> dict[str, Any]:
    """Return a copy of the document in which each queue with tasks has routes of its own.

    `rows` come from `list_task_schemas`. If pools differ about a task, its last row counts.
    """
    components = dict(document["components"]["schemas"])
    references: dict[str, dict[str, str]] = defaultdict(dict)  # The reference to each schema, by queue and task.
    queues_with_default = set()
    latest_rows = {(queue, task): (is_default, text) for queue, task, is_default, text in rows}
    for (queue, task), (is_default, text) in sorted(latest_rows.items()):
        name = _choose_name(f"{queue}.{task}", components)
        try:
            components |= _split_schema(name, text)
        except (ValueError, RecursionError) as error:
            log.warning("a pool has sent an invalid schema for the task %r of %s: %s", task, queue, error)
            continue
        references[queue][task] = COMPONENTS + name
        if is_default:
            queues_with_default.add(queue)

    paths = dict(document["paths"])
    for queue, tasks in references.items():
        for route in ROUTES:
            general = paths[f"{prefix}/queues/{{name}}/{route}"]["post"]
            operation = _specialize(general, tasks, queue in queues_with_default)
            operation |= {"operationId": f"{route}_of_{queue}", "tags": [f"queue {queue}"]}
            paths[f"{prefix}/queues/{queue}/{route}"] = {"post": operation}
    return {**document, "paths": paths, "components": {**document["components"], "schemas": components}}


def _choose_name(stem: str, components: Mapping[str, Any]) -> str:
    """Return an unused name for a component, with only the characters that OpenAPI allows."""
    name = re.sub(r"[^\w.-]", "_", stem, flags=re.ASCII)
    while name in components:
        name += "_"
    return name


def _split_schema(name: str, text: str) -> dict[str, Any]:
    """Return a task's schema and each class in it as components, whose names start with `name`. Raises ValueError."""

    def move_reference(part: dict[str, Any]) -> dict[str, Any]:
        # Besides `$ref`, the `mapping` of a discriminator has references.
        return {
            key: f"{COMPONENTS}{name}.{value.removeprefix(DEFINITIONS)}"
            if type(value) is str and value.startswith(DEFINITIONS)
            else value
            for key, value in part.items()
        }

    schema = json.loads(text, object_hook=move_reference)
    json.dumps(schema, ensure_ascii=False, allow_nan=False).encode()  # The response must be able to hold it.
    definitions = schema.pop("$defs", {}) if type(schema) is dict else None
    if type(definitions) is not dict:
        raise ValueError("it is not an object")
    return {name: schema} | {f"{name}.{key}": definition for key, definition in definitions.items()}


def _specialize(general: Mapping[str, Any], tasks: Mapping[str, str], has_default: bool) -> dict[str, Any]:
    """Return the description of a route for one queue. `tasks` has the reference to each task's schema."""
    parameters = [parameter for parameter in general["parameters"] if parameter["name"] not in ("name", "task")]
    task_schema = {"type": "string", "enum": [*tasks]}
    parameters.insert(0, {"name": "task", "in": "query", "required": not has_default, "schema": task_schema})

    choices = [{"$ref": reference} for reference in tasks.values()]
    body_schema = choices[0] if len(choices) == 1 else {"anyOf": choices}
    body = general["requestBody"]
    content = {**body["content"], JSON: {"schema": body_schema}}
    return {**general, "parameters": parameters, "requestBody": {**body, "content": content}}
