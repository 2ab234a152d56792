"""Prints the names that the package accepts, as a JSON object that says for each name whether the manual shows it.

    python -P offered.py MANUAL

MANUAL is a file with the text of a manual. `test_last_manual.py` runs this script with the last release and with
today's code, so it has to work with both. An entry that ends with "is required" says that users cannot omit a name.
"""

import dataclasses
import inspect
import json
import pkgutil
import re
import runpy
import sys
import typing
from annotationlib import Format
from collections.abc import Iterator
from functools import cached_property
from pathlib import Path

import click
import django
from django.conf import settings as django_settings

import penstock
import penstock.testing
from penstock.broker import config
from penstock.cli.main import cli
from penstock.protocol import queue_options
from penstock.web import app
from penstock.web.settings import Settings

type Names = Iterator[tuple[str, bool]]  # Each name comes with whether the manual or its generated reference shows it.

ROOT = Path(penstock.__file__).resolve().parent
OWNERS = ("self", "cls", "_cls")
PROTOCOLS = ("enter", "aenter", "iter", "aiter", "await", "call", "len", "getitem", "setitem", "delitem", "contains")


def list_commands(command: click.Command, path: str, is_shown: bool = True) -> Names:
    """Yield a command, its arguments, its options with their choices and variables, and the commands below it."""
    is_shown = is_shown and not command.hidden
    name = f"command {path}"
    yield name, is_shown

    context = click.Context(command)
    parameters = command.get_params(context)
    for position, argument in enumerate([each for each in parameters if isinstance(each, click.Argument)], 1):
        yield from list_values(f"{name} ARGUMENT{position}", argument, is_shown)
    for option in [each for each in parameters if isinstance(each, click.Option)]:
        is_listed = is_shown and not option.hidden
        for word in (*option.opts, *option.secondary_opts):
            yield from list_values(f"{name} {word}", option, is_listed)
            yield f"{name} {word} {'is a flag' if option.is_flag else 'takes a value'}", is_listed
        if option.expose_value:
            default_variable = re.sub(r"[ -]+", "_", f"{path} {max(option.opts, key=len)}").upper()
            yield f"variable {option.envvar or default_variable}", is_listed

    if isinstance(command, click.Group):
        for word in command.list_commands(context):
            yield from list_commands(command.get_command(context, word), f"{path} {word}", is_shown)


def list_values(name: str, parameter: click.Parameter, is_shown: bool) -> Names:
    yield name, is_shown
    if parameter.required:
        yield f"{name} is required", False
    for choice in getattr(parameter.type, "choices", ()):
        yield f"{name} {choice}", is_shown


def list_variables(manual: str) -> Names:
    """Yield the environment variables that the source names in a string of their own."""
    words = {*re.findall(r"\w+", manual)}
    for package in ROOT.glob("*/__init__.py"):
        for path in package.parent.rglob("*.py"):
            for name in re.findall(r'"([A-Z]+(?:_[A-Z]+)+)"', path.read_text()):
                yield f"variable {name}", name in words


def list_settings() -> Names:
    """Yield the settings of daemon.toml, which shows all of them."""
    sections = {field.name: getattr(config.Config(), field.name) for field in dataclasses.fields(config.Config)}
    sections |= {"cluster.peer": config.Peer, "compute": config.Pool, "notify": config.Destination}
    for name, section in sections.items():
        for field in dataclasses.fields(section):
            if "read" in field.metadata:
                yield f"setting {name}.{field.metadata['key'] or field.name}", True
    for option in queue_options.OPTIONS.values():
        for kind in {queue_options.QUEUE, queue_options.TOPIC} & {*option.of}:
            yield f"setting {kind}s.{option.user_name}", True


def list_routes(manual: str) -> Names:
    """Yield the routes of /openapi.json with their parameters and keys, and the other routes."""
    for module in app.health, app.login, app.pages:
        for route in module.router.routes:
            for method in route.methods:
                yield f"route {method} {route.path}", f"`{route.path}`" in manual

    document = app.new_app(Settings(endpoints=())).openapi()
    schemas = document["components"]["schemas"]
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            name = f"route {method.upper()} {path}"
            yield name, True
            for parameter in operation.get("parameters", ()):
                yield f"{name} {parameter['name']}", True
                if parameter.get("required"):
                    yield f"{name} {parameter['name']} is required", False
            for part, body in {"request": operation.get("requestBody", {}), **operation["responses"]}.items():
                for content in body.get("content", {}).values():
                    yield from list_keys(f"{name} {part} ", content.get("schema", {}), schemas)


def list_keys(name: str, schema: dict, schemas: dict) -> Names:
    """Yield the keys of a JSON schema, at all depths."""
    if target := schema.get("$ref", "").rpartition("/")[2]:
        yield from list_keys(name, schemas[target], schemas | {target: {}})  # A schema may contain itself.
    for inner in filter(None, [*schema.get("anyOf", ()), *schema.get("oneOf", ()), schema.get("items")]):
        yield from list_keys(name, inner, schemas)
    for key, inner in schema.get("properties", {}).items():
        yield f"{name}.{key}", True
        yield from list_keys(f"{name}.{key}", inner, schemas)


def list_python(manual: str) -> Names:
    """Yield the classes and functions of the Python reference, with their members and parameters."""
    for module in penstock, penstock.testing:
        yield from ((f"python {module.__name__}.{name}", True) for name in module.__all__)
    for public in runpy.run_path(str(ROOT / "docs/site/reference.py"))["public_objects"]():
        name = f"python {public.__name__}"
        if inspect.isclass(public):
            yield from list_members(name, public, manual)
        else:
            yield from list_parameters(name, public, is_shown=True)


def list_members(name: str, cls: type, manual: str) -> Names:
    yield name, True
    yield from ((f"{name} is a {base.__name__}", issubclass(cls, BaseException)) for base in cls.__mro__[1:])
    bases = [base for base in cls.__mro__ if base.__module__.startswith("penstock")]
    docstring = "\n".join(inspect.getdoc(documented) or "" for documented in (*bases, cls.__init__))
    is_created_by_users = "Args:" in docstring or re.search(rf"\b{cls.__name__}\([^)]", manual) is not None
    for constructor in filter(inspect.isfunction, (cls.__new__, cls.__init__)):
        yield from list_parameters(name, constructor, is_created_by_users)

    annotated = {key for base in bases for key in inspect.get_annotations(base, format=Format.STRING)}
    assigned = {key for base in bases for key in getattr(base, "__static_attributes__", ())}
    defined = {key for base in bases for key in vars(base)}
    yield from ((f"{name}.__{word}__", True) for word in PROTOCOLS if f"__{word}__" in dir(cls))
    for key in annotated | assigned | defined | {*dir(cls)}:
        member = inspect.getattr_static(cls, key, None)
        member = getattr(member, "__func__", member)
        if key.startswith("_") or type(member).__name__ == "Guess":  # A guess only raises an error with the right name.
            continue
        if inspect.isfunction(member) or isinstance(member, property | cached_property):
            is_shown = key in defined and "For internal use" not in " ".join((member.__doc__ or "").split())
        else:
            is_shown = key in annotated or f"`{key}`" in docstring or f" {key}: " in docstring
        yield f"{name}.{key}", is_shown
        if inspect.isfunction(member):
            yield from list_parameters(f"{name}.{key}", member, is_shown)


def list_parameters(name: str, function: typing.Callable, is_shown: bool) -> Names:
    """Yield the keywords of a function as `f(keyword=)`, and its positional parameters as `f(1: keyword)`."""
    parameters = inspect.signature(function, annotation_format=Format.STRING).parameters
    for position, parameter in enumerate([each for each in parameters.values() if each.name not in OWNERS], 1):
        is_listed = is_shown and not parameter.name.startswith("_")
        if parameter.kind is parameter.VAR_POSITIONAL:
            yield f"{name}(*)", is_listed
        elif parameter.kind is parameter.VAR_KEYWORD and "Unpack[" in str(parameter.annotation):
            (options,) = typing.get_args(typing.get_type_hints(function)[parameter.name])
            yield from ((f"{name}({key}=)", is_listed) for key in options.__annotations__)
        elif parameter.kind is parameter.VAR_KEYWORD:
            yield f"{name}(**)", is_listed
        elif parameter.kind is parameter.POSITIONAL_ONLY:
            yield f"{name}({position})", is_listed
        else:
            yield f"{name}({parameter.name}=)", is_listed
            if parameter.kind is parameter.POSITIONAL_OR_KEYWORD:
                yield f"{name}({position}: {parameter.name})", is_listed
            if parameter.default is parameter.empty:
                yield f"{name}({parameter.name}=) is required", False


def list_dotted_names(manual: str) -> Names:
    """Yield the modules and other objects that the manual imports or names by their path, as far as they exist."""
    django_settings.configure(INSTALLED_APPS=["penstock.adapters.django"])
    django.setup()
    paths = {*re.findall(r"\bpenstock(?:\.\w+)+", manual)}
    for module, names in re.findall(r"\bfrom (penstock[\w.]*) import (\w+(?:, \w+)*)", manual):
        paths |= {f"{module}.{name}" for name in names.split(", ")}
    for path in sorted(paths):
        try:
            pkgutil.resolve_name(path)
        except AttributeError:  # Loggers and headers have such names, too.
            continue
        yield f"python {path}", True


if __name__ == "__main__":
    text = Path(sys.argv[1]).read_text()
    names = [*list_commands(cli, "penstock"), *list_variables(text), *list_settings(), *list_routes(text)]
    names += [*list_python(text), *list_dotted_names(text)]
    json.dump(dict(sorted(names)), sys.stdout)  # If a name occurs twice, the order lets True win.
