"""The cases in which Penstock may deliver less than pydantic, each with its reason."""

from collections import defaultdict, deque
from datetime import timedelta
from enum import Enum
from fractions import Fraction
from ipaddress import IPv4Address

from .control import describe, describe_reading, walk
from .source import Case
from .trips import Outcome

RARE_CLASSES = (defaultdict, deque, Fraction, IPv4Address)


def is_excused(case: Case, value: object, path: str, outcome: Outcome) -> bool:
    """Return whether a refusal, a warning or a changed value is one of the exceptions."""
    if _is_reported_rare_class(value, path, outcome):
        return True
    if outcome.refusal:
        return False

    needs_typed = path != "event" and _is_reported_plain_enum(case, value, outcome)
    if outcome.warnings and not needs_typed:
        return False
    allowances = {
        _to_enum_value: needs_typed,
        _to_seconds: path == "event" and _is_ambiguous_duration(case, value, outcome),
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


def _is_ambiguous_duration(case: Case, value: object, outcome: Outcome) -> bool:
    """Allow a number for a `timedelta` if pydantic reads the event in the same way, as under `timedelta | float`.

    Released events have a duration as a number of seconds, whereas pydantic itself would send a string.
    """
    has_duration = any(isinstance(part, timedelta) for part in walk(value))
    return has_duration and describe(outcome.value) == describe_reading(case, outcome.body)


def _has_abstract_set(case: Case) -> bool:
    """Allow a `set` for a `frozenset` under `AbstractSet`. Both fit, and every release has rebuilt a `set`."""
    return "AbstractSet[" in case.source or "abc.Set[" in case.source


def _is_plain_enum(part: object) -> bool:
    return isinstance(part, Enum) and isinstance(part, str | int)


def _to_enum_value(part: object) -> object:
    return part.value if _is_plain_enum(part) else part


def _to_seconds(part: object) -> object:
    return part.total_seconds() if isinstance(part, timedelta) else part


def _to_set(part: object) -> object:
    return set(part) if isinstance(part, frozenset) else part
