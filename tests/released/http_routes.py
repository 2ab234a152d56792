"""What a request to the HTTP API can name, and the keys of the answers: as /openapi.json describes them."""

import importlib
from collections.abc import Iterator, Mapping
from typing import Any

from .promises import Promise, default

Schema = Mapping[str, Any]


def http_routes() -> Iterator[Promise]:
    try:
        app = importlib.import_module("penstock.web.app")
    except ModuleNotFoundError:  # the first release had no HTTP API
        return
    application = app.new_app(importlib.import_module("penstock.web.settings").Settings(endpoints=()))
    for module in (app.health, app.login, app.pages):  # what people bookmark and load balancers ask
        yield from (Promise(f"http GET {route.path}") for route in module.router.routes if "GET" in route.methods)
    document = application.openapi()
    schemas = document["components"]["schemas"]
    for path, methods in document["paths"].items():
        for method, route in methods.items():
            name = f"http {method.upper()} {path}"
            yield Promise(name)
            for parameter in route.get("parameters", ()):
                schema = parameter["schema"]
                traits = ["required"] * parameter.get("required", False)
                if schema.get("default") is not None:
                    traits.append(default(schema["default"]))
                traits += [f'"{choice}"' for choice in schema.get("enum", ())]
                yield Promise(f"{name} {parameter['in']} {parameter['name']}", *traits)
            for media in route.get("requestBody", {}).get("content", {}).values():
                yield from _keys(f"{name} takes ", media.get("schema", {}), schemas, demands=True)
            for status, answer in route["responses"].items():
                if status.startswith("2"):
                    yield Promise(f"{name} answers {status}")
                    for media in answer.get("content", {}).values():
                        yield from _keys(f"{name} gives ", media.get("schema", {}), schemas)
    yield from _keys("http problem ", schemas["Problem"], schemas)


def _keys(
    name: str, schema: Schema, schemas: Schema, demands: bool = False, above: tuple[str, ...] = ()
) -> Iterator[Promise]:
    """Those of an object and of all in it. `demands`: say which are required."""
    if "$ref" in schema:
        target = schema["$ref"].rpartition("/")[2]
        if target not in above:
            yield from _keys(name, schemas[target], schemas, demands, (*above, target))
    for each in (*schema.get("anyOf", ()), *schema.get("oneOf", ()), *schema.get("allOf", ())):
        yield from _keys(name, each, schemas, demands, above)
    if "items" in schema:
        yield from _keys(f"{name}[]", schema["items"], schemas, demands, above)
    for key, value in schema.get("properties", {}).items():
        traits = ["required"] * (demands and key in schema.get("required", ()))
        if demands and value.get("default") is not None:
            traits.append(default(value["default"]))
        yield Promise(f"{name}.{key}", *traits)
        yield from _keys(f"{name}.{key}", value, schemas, demands, above)
