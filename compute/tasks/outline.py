"""Describes which arguments a pool's version of a task or handler accepts (see `protocol/outlines.py`)."""

import logging
from collections.abc import Collection, Container, Mapping
from typing import TYPE_CHECKING, Any

from ...client.jobs.functions import EVERYTHING
from ...client.values.type_checks import format_annotation
from ...protocol.limits import VALIDATOR
from ...protocol.outlines import ANY_NAME, Parameter, compute_digest, format_opaque_outline, format_outline
from .rule_texts import RuleText
from .signature import Signature

if TYPE_CHECKING:
    from ...sources.modules import Source
    from .task import Task

log = logging.getLogger("penstock")


def outline_task(task: Task[..., Any], user_modules: Container[str], code_version: str) -> str:
    """Return the outline of a task. `user_modules` and `code_version` describe the code of its pool."""
    try:
        if task._signature is None:  # This resolves the annotations.
            return format_opaque_outline("")
        return format_outline(_list_parameters(task, task._signature, user_modules, code_version))
    except Exception:  # Evaluating an annotation or a `repr` runs the user's code, which must not stop the pool.
        log.debug("the task %s is compared with other pools by the version of its code", task.name, exc_info=True)
        return format_opaque_outline(code_version)


def outline_event(annotation: Any, user_modules: Container[str]) -> str:
    """Return a digest that changes with the events that a handler with this annotation accepts."""
    rules = RuleText(user_modules)
    try:
        rules.add_annotation(annotation)
    except Exception:  # Evaluating an annotation or a `repr` runs the user's code, which must not stop the handler.
        log.debug("only a part of %s is compared with other pools", annotation, exc_info=True)
    return compute_digest(str(rules))


def outline_functions(allowed: Collection[str], sources: Mapping[str, Source]) -> str:
    """Return the outline of the task that calls functions by name. Its parameters are the allowed packages."""
    parameters = []
    for package in {name.partition(".")[0] for name in allowed} - {EVERYTHING}:
        modules = sorted(name for name in allowed if name.partition(".")[0] == package)
        texts = [source.text for name, source in sorted(sources.items()) if name.partition(".")[0] == package]
        parameters.append(Parameter(package, True, compute_digest(repr((modules, texts)))))
    return format_outline(parameters)


def _list_parameters(
    task: Task[..., Any], signature: Signature, user_modules: Container[str], code_version: str
) -> list[Parameter]:
    """Return the entries of a task's outline. Each has a name, whether it is optional, and a digest of its rules.

    The rules are the annotations that decide which values a parameter accepts. Extra entries stand for all other
    argument names, and for the task's `validate` function.
    """
    checks_names = not task.batch  # A pool only converts the arguments of a batch task.
    parameters = []
    for name in signature.parameter_names:
        rules = RuleText(user_modules)
        # The annotation counts if the pool checks the argument against it, which it skips if a decorator converts it.
        if name in signature.checks and name not in signature.parameters.converted:
            rules.lines.append(format_annotation(signature.hints[name]))
        # If the pool converts the argument to a class, the fields and validators of that class count too.
        if (annotation := signature.conversion_of(name)) is not None:
            rules.add_annotation(annotation)
        is_optional = not checks_names or name not in signature.required_names
        parameters.append(Parameter(name, is_optional, compute_digest(str(rules))))

    if signature.takes_any or not checks_names:
        # Such a function may check its arguments by itself, as the wrapper of a Django task does.
        parameters.append(Parameter(ANY_NAME, True, compute_digest(code_version)))
    if task.validate is not None and not task.batch:
        rules = RuleText(user_modules)
        rules.add_value(task.validate)
        parameters.append(Parameter(VALIDATOR, True, compute_digest(str(rules))))

    return parameters
