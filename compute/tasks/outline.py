"""Describes which arguments a pool's version of a task accepts (see `protocol/outlines.py`)."""

from __future__ import annotations

import typing
from collections.abc import Collection, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from ...client.jobs.functions import EVERYTHING
from ...client.values.rebuilding import hints_of
from ...client.values.type_checks import words_of
from ...protocol.outlines import ANY_NAME, Parameter, compute_digest, format_opaque_outline, format_outline
from .signature import Signature

if TYPE_CHECKING:
    from ...capture.code.modules import Source
    from .task import Task


def outline_task(task: Task[..., Any], sources: Mapping[str, Source], code_version: str) -> str:
    """Return the outline of a task. `sources` and `code_version` describe the code of its pool."""
    signature = task._signature
    if signature is None:
        return format_opaque_outline("")

    checks_names = not task.batch  # A pool only converts the arguments of a batch task.
    parameters = []
    for name in signature.known:
        is_optional = not checks_names or name not in signature.needed
        parameters.append(Parameter(name, is_optional, compute_digest(_describe_values(signature, name, sources))))
    if signature.takes_any or not checks_names:
        # Such a function may check its arguments by itself, as the wrapper of a Django task does.
        parameters.append(Parameter(ANY_NAME, True, compute_digest(code_version)))
    return format_outline(parameters)


def outline_functions(allowed: Collection[str], sources: Mapping[str, Source]) -> str:
    """Return the outline of the task that calls functions by name. Its parameters are the allowed packages."""
    parameters = []
    for package in {name.partition(".")[0] for name in allowed}:
        modules = sorted(name for name in allowed if name.partition(".")[0] == package)
        texts = [source.text for name, source in sorted(sources.items()) if name.partition(".")[0] == package]
        name = ANY_NAME if package == EVERYTHING else package
        parameters.append(Parameter(name, True, compute_digest(repr((modules, texts)))))
    return format_outline(parameters)


def _describe_values(signature: Signature, name: str, sources: Mapping[str, Source]) -> str:
    """Return a text that differs between two versions of a task if this parameter may accept different values."""
    lines = []
    if name in signature.checks and name not in signature.parameters.converted:
        lines.append(words_of(signature.hints[name]))
    if (annotation := signature.conversion_of(name)) is not None:
        lines += _describe_classes(annotation, sources, set())
    return "\n".join(lines)


def _describe_classes(annotation: Any, sources: Mapping[str, Source], seen: set[type]) -> Iterator[str]:
    """Describe an annotation and the fields of its classes. A class may have validators, so its source counts too."""
    yield words_of(annotation)
    for argument in typing.get_args(annotation):
        if isinstance(argument, type) or typing.get_origin(argument) is not None:
            yield from _describe_classes(argument, sources, seen)

    cls = typing.get_origin(annotation) or annotation
    if not isinstance(cls, type) or cls in seen:
        return
    seen.add(cls)
    for base in cls.__mro__:
        if base.__module__ in sources:
            yield compute_digest(repr(sources[base.__module__].text))
    for field, field_annotation in hints_of(cls).items():
        if not field.startswith("_"):
            yield field
            yield from _describe_classes(field_annotation, sources, seen)
