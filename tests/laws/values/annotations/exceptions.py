"""The cases in which Penstock may deliver less than pydantic, each with its reason. A warning is never one of them."""

import dataclasses
import json
from datetime import timedelta
from fractions import Fraction
from ipaddress import IPv4Address
from types import ModuleType

from penstock.client.values.json_events import encode_event

from .control import describe, drop_zone, fits_strictly, walk
from .source import Case
from .trips import JSON_PATHS, Outcome

RARE_CLASSES = (Fraction, IPv4Address)


def is_excused(case: Case, module: ModuleType, path: str, outcome: Outcome) -> bool:
    """Return whether a refusal or a changed value is one of the exceptions."""
    if outcome.refusal:
        return _has_no_form(module.VALUE, path) or (_has_union(case) and "would arrive as" in outcome.refusal)
    if path not in JSON_PATHS and not _has_set_of_records(module.VALUE):
        return False
    if path in JSON_PATHS and _has_union(case) and _is_other_member(module, path, outcome):
        return True
    return _has_abstract_set(case) and _describe_as_json(outcome.value, path) == _describe_as_json(module.VALUE, path)


def _has_no_form(value: object, path: str) -> bool:
    """Allow the refusal of classes that have no form in a job's body, or in JSON, which has no bytes either."""
    rare_classes = (*RARE_CLASSES, bytes) if path in JSON_PATHS else RARE_CLASSES
    return any(isinstance(part, rare_classes) for part in walk(value))


def _has_union(case: Case) -> bool:
    return " | " in case.source.replace(" | None", "") or "Union[" in case.source


def _is_other_member(module: ModuleType, path: str, outcome: Outcome) -> bool:
    """Allow another member of a union that has the same JSON.

    JSON does not name the member, and every release has its own order of trying them, such as `str` before `UUID`. The
    unions that Penstock does tell apart are listed in tests/client/values/test_unions.py.
    """
    value = module.VALUE
    if any(isinstance(part, timedelta) for part in (*walk(value), *walk(outcome.value))):
        return fits_strictly(module, outcome.value)  # A duration is a number of seconds, or a string in pydantic.
    return fits_strictly(module, outcome.value) and _to_json(outcome.value) == _to_json(value)


def _to_json(value: object) -> object:
    try:
        return json.loads(encode_event(value)[0])
    except TypeError, ValueError:  # JSON has no bytes, and no tuples as keys.
        return value


def _has_set_of_records(value: object) -> bool:
    """Return whether a value has a set of dataclasses, which is a list in a job's body, as in JSON."""
    sets = (part for part in walk(value) if isinstance(part, frozenset))
    return any(dataclasses.is_dataclass(item) for items in sets for item in items)


def _has_abstract_set(case: Case) -> bool:
    """Allow a `set` for a `frozenset` under `AbstractSet`. Both fit, and JSON has a list for both."""
    return "AbstractSet[" in case.source or "abc.Set[" in case.source


def _describe_as_json(value: object, path: str) -> str:
    def simplify(part: object) -> object:
        if isinstance(part, frozenset):
            return set(part)
        return drop_zone(part) if path == "text" else part

    return describe(value, simplify)
