"""The cases in which Penstock may deliver less than pydantic, each with its reason."""

import json
from collections import defaultdict, deque
from datetime import timedelta
from enum import Enum
from fractions import Fraction
from ipaddress import IPv4Address
from types import ModuleType

from penstock.client.values.json_events import encode_event

from .control import describe, fits_strictly, walk
from .source import Case
from .trips import Outcome

RARE_CLASSES = (defaultdict, deque, Fraction, IPv4Address)


def is_excused(case: Case, module: ModuleType, path: str, outcome: Outcome) -> bool:
    """Return whether a refusal, a warning or a changed value is one of the exceptions."""
    value = module.VALUE
    if _is_reported_rare_class(value, path, outcome):
        return True
    if _has_union(case) and _is_other_member(module, path, outcome):
        return True
    if outcome.refusal:
        return False

    if _warns_of_generic_keys(case, path, outcome):
        return describe(outcome.value) == describe(value)

    needs_typed = path != "event" and _is_reported_plain_enum(case, value, outcome)
    if outcome.warnings and not needs_typed:
        return False
    allowances = {
        _to_enum_value: needs_typed,
        _to_set: _has_abstract_set(case),
    }

    def simplify(part: object) -> object:
        for change, is_allowed in allowances.items():
            if is_allowed:
                part = change(part)
        return part

    return describe(outcome.value, simplify) == describe(value, simplify)


def _is_reported_rare_class(value: object, path: str, outcome: Outcome) -> bool:
    """Allow a refusal or a warning for the classes that have no conversion, which in JSON include bytes."""
    rare_classes = (*RARE_CLASSES, bytes) if path == "event" else RARE_CLASSES
    is_reported = bool(outcome.refusal or outcome.warnings)
    return is_reported and any(isinstance(part, rare_classes) for part in walk(value))


def _is_reported_plain_enum(case: Case, value: object, outcome: Outcome) -> bool:
    """Allow a warning for an enum of strings or numbers. It has the bytes of its value, so it needs `typed=True`."""
    is_warned = any("typed=True" in warning for warning in outcome.warnings)
    has_plain_enum = any(map(_is_plain_enum, walk(value)))
    return not case.is_typed and is_warned and has_plain_enum


def _warns_of_generic_keys(case: Case, path: str, outcome: Outcome) -> bool:
    """Allow the warning that keys become strings. The sender of an event does not know the arguments of its class."""
    is_about_keys = bool(outcome.warnings) and all("a key of" in warning for warning in outcome.warnings)
    return path == "event" and "Generic[" in case.source and is_about_keys


def _has_union(case: Case) -> bool:
    return " | " in case.source.replace(" | None", "") or "Union[" in case.source


def _is_other_member(module: ModuleType, path: str, outcome: Outcome) -> bool:
    """Allow the differences where several members of a union describe the same plain value.

    The released bytes do not name the member, and every release has its own order of trying them, such as `str` before
    `UUID`. The unions that Penstock does tell apart are listed in tests/client/values/test_unions.py.
    """
    value = module.VALUE
    if outcome.refusal:
        return "would arrive as" in outcome.refusal
    if path == "event" and any(isinstance(part, timedelta) for part in walk(value)):
        return True  # A duration is a number of seconds, whereas pydantic sends a string.
    is_allowed = bool(outcome.warnings) or fits_strictly(module, outcome.value)
    return is_allowed and _to_json(outcome.value) == _to_json(value)


def _to_json(value: object) -> object:
    try:
        return json.loads(encode_event(value))
    except TypeError:  # JSON has no bytes, and no tuples as keys.
        return value


def _has_abstract_set(case: Case) -> bool:
    """Allow a `set` for a `frozenset` under `AbstractSet`. Both fit, and every release has rebuilt a `set`."""
    return "AbstractSet[" in case.source or "abc.Set[" in case.source


def _is_plain_enum(part: object) -> bool:
    return isinstance(part, Enum) and isinstance(part, str | int)


def _to_enum_value(part: object) -> object:
    return part.value if _is_plain_enum(part) else part


def _to_set(part: object) -> object:
    return set(part) if isinstance(part, frozenset) else part
