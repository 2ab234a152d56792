"""Rebuilds typed values from plain ones, by translating their annotations for pydantic's `TypeAdapter`.

pydantic gets its own models and dataclasses unchanged. It must not get other annotations as they are: it would read
"20300131" as a day in 1970, drop misspelt keys, and turn 3 into 3.0. So it gets each container or class with fields as
a list, tuple, dictionary or TypedDict whose parts call `_read`. It is imported only when such a value has to change.
"""

import dataclasses
import json
import os
import typing
from collections import defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import partial
from pathlib import Path, PurePath
from typing import Annotated, Any, NotRequired
from uuid import UUID

from ...common.errors import InvalidArgument, shown
from ...common.text.json_arrays import find_array_reader
from ...common.units import duration_ms
from ...protocol.digits import WrittenFloat, drop_digits, has_digits
from ...protocol.named_classes import is_named_tuple
from .annotations import find_required_keys, is_time_of_pandas, is_typed_dict
from .converter import ANY, DICT_SUBCLASSES, MAPPINGS, SEQUENCES, SETS, TIMES, Converter
from .durations import read_exact_duration
from .plain_values import (
    BUILT_INS,
    COLLECTIONS,
    EVERYTHING,
    NEWER_FORMS,
    Reading,
    fields_of,
    is_model,
    refill,
    to_plain,
    validate_model,
)
from .prepared_json import drop_unused_digits
from .type_checks import format_annotation

type Reader = Callable[[Any], Any]


class MismatchError(ValueError):
    """A value does not fit the annotation of `converter`. pydantic adds where in the whole value it is."""

    def __init__(self, converter: Converter, plain: Any, reason: object = "") -> None:
        super().__init__(f"is {shown(plain)}" + (f" ({reason})" if str(reason) else ""))
        self.hint = f"give {format_annotation(converter.annotation)}"


def rebuild(converter: Converter, plain: Any, label: str, reading: Reading) -> Any:
    """Convert `plain` to the annotated type. `label` names the value in errors. Raises InvalidArgument."""
    try:
        if reading.is_json and converter.has_decimals and has_digits(plain):
            plain = drop_unused_digits(plain, [converter])
            reading = reading._replace(has_digits=has_digits(plain))
        return _read(converter, reading, plain)
    except ValueError as error:
        raise _explain(error, label, converter) from None
    except RecursionError:
        raise InvalidArgument(f"{label} is nested too deeply") from None


def _explain(error: Any, label: str, converter: Converter) -> InvalidArgument:
    """Describe a `MismatchError`, or the first problem of pydantic's `ValidationError`."""
    if isinstance(error, MismatchError):
        return InvalidArgument(f"{label} {error}", error.hint)

    problem = error.errors()[0]
    location = [*problem["loc"]]
    hint = f"give {format_annotation(converter.annotation)}"
    text = f"is {shown(problem['input'])} ({problem['msg']})"
    if isinstance(cause := problem.get("ctx", {}).get("error"), MismatchError):
        text = str(cause)
        hint = cause.hint
    elif problem["type"] in ("missing", "extra_forbidden") and location:
        text = f"{'lacks the' if problem['type'] == 'missing' else 'has no'} field {location.pop()!r}"
    if location[-1:] == ["[key]"]:
        label = f"a key of {label}"
        del location[-2:]
    path = "".join(f".{part}" if str(part).isidentifier() else f"[{part!r}]" for part in location)
    return InvalidArgument(f"{label}{path} {text}", hint)


def _read(converter: Converter, reading: Reading, plain: Any, is_member: bool = False) -> Any:
    """Convert a value or one of its parts. Raises `MismatchError` or pydantic's `ValidationError`.

    A newer form leaves a Python caller's value alone if it does not fit, unless it `is_member` of a union.
    """
    if type(plain) in converter.kept_types:
        return plain
    if reading.has_digits and not converter.has_decimals:
        return _read(converter, reading._replace(has_digits=False), drop_digits(plain), is_member)
    is_lenient = converter.is_newer_form and not reading.is_written

    try:
        if is_lenient and not (reading.is_json or NEWER_FORMS in reading.classes):
            raise MismatchError(converter, plain)
        if (reader := converter.readers.get(reading)) is None:
            reader = converter.readers[reading] = partial(_choose_reader(converter), converter, reading)
        return reader(plain)
    except (TypeError, ValueError, ArithmeticError) as error:
        if is_lenient and not is_member:
            return converter.restore(plain, reading.classes)
        if isinstance(error, MismatchError) or hasattr(error, "errors"):
            raise
        # The errors of `Decimal` explain nothing.
        raise MismatchError(converter, plain, "" if isinstance(error, ArithmeticError) else error) from None


def _choose_reader(converter: Converter) -> Callable[[Converter, Reading, Any], Any]:
    cls = converter.cls
    if converter.is_union:
        return _read_union
    if converter.options:
        return _read_literal
    if is_model(cls):
        return _read_model
    if converter.is_dataclass:
        return _read_dataclass
    if is_named_tuple(cls) or is_typed_dict(cls):
        return _read_fields
    if cls in SEQUENCES or cls in MAPPINGS:
        return _read_items if cls in SEQUENCES else _read_mapping
    if cls in TIMES or is_time_of_pandas(cls):
        return _read_time
    return _read_scalar if cls is os.PathLike or converter.is_subclass(Enum, Decimal, UUID, PurePath) else _read_other


def _adapt(converter: Converter, reading: Reading, plain: Any) -> Any:
    """Let pydantic convert the parts of a value, with the adapter for the translated annotation."""
    if (validate := converter.readers.get(key := (reading,))) is None:
        from pydantic import TypeAdapter  # This import takes a tenth of a second.

        validate = converter.readers[key] = TypeAdapter(_translate(converter, reading)).validator.validate_python
    return validate(plain)


def _translate(converter: Converter, reading: Reading) -> Any:
    """Return the annotation that pydantic gets for a container, or for a class with fields."""
    from pydantic import PlainValidator, with_config

    def delegate(part: Converter, read: Callable[..., Any] = _read) -> Any:
        return Annotated[Any, PlainValidator(lambda plain: read(part, reading, plain))]

    cls = converter.cls
    if converter.is_fixed_tuple:
        return tuple[*map(delegate, converter.arguments)]  # type: ignore[misc]
    if cls in SEQUENCES:
        return list[delegate(converter.get_argument(0))]  # type: ignore[misc]
    if cls in MAPPINGS:
        return dict[delegate(converter.get_argument(0), _read_key), delegate(converter.get_argument(1))]  # type: ignore[misc]

    # The constructor of a dataclass knows its required fields best, but an event's error should name the missing one.
    fields = {name: NotRequired[delegate(converter.fields.get(name, ANY))] for name in _list_names(converter)}
    dataclass_fields = dataclasses.fields(cls) if converter.is_dataclass else ()
    for field in dataclass_fields:
        part = converter.fields.get(field.name, ANY)
        if field.default is None:  # People write `name: str = None`.
            fields[field.name] = NotRequired[delegate(part) | None]
        elif reading.is_event and field.init and field.default is field.default_factory:  # Both are MISSING.
            fields[field.name] = delegate(part)
    if is_typed_dict(cls):  # Earlier releases did not see `Required` in a string, so such a key may be missing.
        required_keys = find_required_keys(cls) & cls.__required_keys__
        fields |= {name: delegate(converter.fields.get(name, ANY)) for name in required_keys}

    # An event may have further keys, so that its sender can add some.
    extra = "allow" if is_typed_dict(cls) else "ignore" if reading.is_event and converter.is_dataclass else "forbid"
    return with_config(extra=extra)(typing.TypedDict("Fields", fields))  # type: ignore[operator, call-overload]


def _list_names(converter: Converter) -> list[str]:
    if converter.is_dataclass:
        return [field.name for field in dataclasses.fields(converter.cls)]
    return [*getattr(converter.cls, "_fields", converter.fields)]


def _read_items(converter: Converter, reading: Reading, plain: Any) -> Any:
    if not isinstance(plain, (*COLLECTIONS, deque)):
        return _read_other(converter, reading, plain)
    is_kept = not converter.is_fixed_tuple and converter.get_argument(0).kept_types.issuperset(map(type, plain))
    items = plain if is_kept else _adapt(converter, reading, [*plain])

    # A named tuple or a deque keeps its class. Other collections get the annotated class, if that is not abstract.
    cls = converter.cls
    if type(plain) in COLLECTIONS and (cls in COLLECTIONS or (cls is deque and reading.is_written)):
        return cls(items)
    return set(items) if cls in SETS and type(plain) in (list, tuple) else refill(plain, items)


def _read_mapping(converter: Converter, reading: Reading, plain: Any) -> Any:
    cls = converter.cls
    if not isinstance(plain, dict):
        return _read_other(converter, reading, plain)
    is_subclass = cls in DICT_SUBCLASSES
    is_requested = reading.is_written or (cls is not defaultdict and cls.__name__ in reading.classes)
    if is_subclass and type(plain) is dict and not is_requested:
        return converter.restore(plain, reading.classes)  # A Python caller has passed a plain dictionary.

    key_types = converter.get_argument(0).kept_types
    item_types = converter.get_argument(1).kept_types
    items = plain
    if not (key_types.issuperset(map(type, plain)) and item_types.issuperset(map(type, plain.values()))):
        try:
            items = _adapt(converter, reading, dict(plain))
        except ValueError:  # The items of a `Counter` from Python have never been checked.
            if reading.is_written or not is_subclass:
                raise
    if cls is defaultdict and type(plain) is dict:
        item_class = converter.get_argument(1).cls
        return defaultdict(item_class if item_class in BUILT_INS else None, items)
    return refill(cls() if is_subclass and type(plain) is dict else plain, items.items())


def _read_key(converter: Converter, reading: Reading, key: Any) -> Any:
    """Convert a key. JSON has only strings as keys, so "1" may stand for a number, and "true" for True."""
    if not reading.is_json or type(key) is not str:
        return _read(converter, reading, key)
    if converter.cls is int or (converter.cls is timedelta and reading.is_event):
        with suppress(ValueError):  # A duration may also be written as "10m".
            key = int(key) if converter.cls is int else float(key)
    try:
        return _read(converter, reading, key)
    except ValueError:
        with suppress(json.JSONDecodeError):
            return _read(converter, reading, json.loads(str(key)))
        raise


def _read_fields(converter: Converter, reading: Reading, plain: Any) -> Any:
    """Convert a TypedDict or a named tuple."""
    cls = converter.cls
    is_row = is_named_tuple(cls) and isinstance(plain, list | tuple) and len(plain) <= len(cls._fields)
    values = dict(zip(cls._fields, plain, strict=False)) if is_row else plain
    if not isinstance(values, dict):
        raise MismatchError(converter, plain)
    values = values | _adapt(converter, reading, values)  # The keys keep their order.
    if is_typed_dict(cls):
        return values
    return refill(plain, values.values()) if is_named_tuple(type(plain)) else cls(**values)


def _read_dataclass(converter: Converter, reading: Reading, plain: Any) -> Any:
    cls = converter.cls
    if type(plain) is cls:
        return plain
    if type(plain) is not dict:
        raise MismatchError(converter, plain)
    if converter.is_simple_dataclass:
        return cls(**(plain if _has_only_kept_fields(converter, plain) else _adapt(converter, reading, plain)))
    validator = vars(cls).get("__pydantic_validator__")  # Only a dataclass of pydantic has one.
    if validator is not None and reading.is_json:
        return validator.validate_python(plain, strict=False, by_name=True)

    fields = {field.name: field for field in dataclasses.fields(cls)}
    unresolved_names = (plain.keys() & fields.keys()) - converter.fields.keys()
    if reading.is_event and unresolved_names:
        name = min(unresolved_names)
        hint = "define or import that class at the top of the module, outside `if TYPE_CHECKING`"
        missing = format_annotation(fields[name].type)
        raise InvalidArgument(f"the type {missing!r} of {cls.__name__}.{name} cannot be found", hint)
    values = _adapt(converter, reading, plain)
    arguments = {name: item for name, item in values.items() if fields[name].init}
    record = validator.validate_python(arguments, strict=False, by_name=True) if validator else cls(**arguments)

    # Set the fields that `__init__` does not accept. Unless the values come from JSON, set the other fields again too,
    # since `__post_init__` already ran in the sender, and its changes must not apply twice.
    for name, item in values.items():
        if name not in arguments or not reading.is_json:
            object.__setattr__(record, name, item)
    return record


def _has_only_kept_fields(converter: Converter, plain: dict[str, Any]) -> bool:
    for name, field in converter.fields.items():
        item = plain.get(name, ...)
        if type(item) not in field.kept_types and not field.is_kept_list(item):
            return False
    return len(plain) == len(converter.fields)


def _read_model(converter: Converter, reading: Reading, plain: Any) -> Any:
    if type(plain) is converter.cls:
        return plain
    if reading.is_event and not reading.has_digits:  # pydantic's own parser of JSON would drop the digits.
        try:
            text = json.dumps(plain)
        except TypeError:  # A time has got its zone, which JSON cannot hold.
            return validate_model(converter.cls, plain, by_name=False)
        return converter.cls.model_validate_json(text)
    return validate_model(converter.cls, plain, by_name=not reading.is_json)


def _read_literal(converter: Converter, reading: Reading, plain: Any) -> Any:
    equal = [option for option in converter.options if option is plain or to_plain(option) == plain]
    if not equal:
        raise MismatchError(converter, plain)
    # The option of the same type comes first, because 1 and True are equal.
    return next((option for option in equal if type(plain) in (type(option), type(to_plain(option)))), equal[0])


def _read_scalar(converter: Converter, reading: Reading, plain: Any) -> Any:
    """Convert to an enum, a decimal, a UUID or a path."""
    cls = converter.cls
    if issubclass(cls, Enum):
        return cls(tuple(plain) if isinstance(plain, list) else plain)
    if type(plain) is str or (issubclass(cls, Decimal) and type(plain) in (int, float, WrittenFloat)):
        return Path(plain) if cls is os.PathLike else cls(str(plain))
    if not isinstance(plain, cls) and (reading.is_json or cls is not os.PathLike):
        raise MismatchError(converter, plain)
    return plain


def _read_time(converter: Converter, reading: Reading, plain: Any) -> Any:
    """Convert to a time or a duration. A number is in seconds, and one from Python is rounded to milliseconds."""
    cls: Any = converter.cls
    base: Any = next(base for base in TIMES if issubclass(cls, base))
    if base is timedelta and reading.is_written and (duration := read_exact_duration(plain)) is not None:
        plain = duration
    elif base is timedelta and type(plain) in (str, int, float):
        try:
            plain = timedelta(milliseconds=duration_ms(plain, "a duration"))
        except InvalidArgument as error:
            raise MismatchError(converter, plain, error.hint) from None
    elif type(plain) is str:
        return cls.fromisoformat(plain) if cls is base else cls(plain)
    if reading.is_json and not isinstance(plain, base) and (type(plain) in BUILT_INS or not reading.is_written):
        raise MismatchError(converter, plain)
    return cls(plain) if cls is not base and isinstance(plain, base) else plain


def _read_other(converter: Converter, reading: Reading, plain: Any) -> Any:
    """Check a value of a plain type, or convert text to an array or to another class that pydantic can build."""
    if converter.check is not None and not converter.check(plain):
        raise MismatchError(converter, plain)
    if converter.check is not None or converter.is_instance(plain):
        return plain

    if reading.converts_arrays and (read_array := find_array_reader(converter.annotation)) is not None:
        return read_array(plain) if reading.is_written or isinstance(plain, list | dict) else plain
    if reading.is_written and (adapter := _find_adapter(converter)) is not None:
        return adapter(plain)
    if reading.is_event:
        raise TypeError("JSON cannot be converted to this class")
    is_container = converter.cls in SEQUENCES or converter.cls in MAPPINGS
    if is_container and reading.is_written and type(plain) in BUILT_INS:
        raise MismatchError(converter, plain)
    return plain


def _find_adapter(converter: Converter) -> Reader | None:
    """Return pydantic's own conversion to a concrete class such as `IPv4Address`, or None if it has none."""
    if () not in converter.readers and converter.cls.__module__ not in ("collections.abc", "typing", "builtins"):
        from pydantic import PydanticUserError, TypeAdapter

        converter.readers[()] = None
        with suppress(PydanticUserError):
            converter.readers[()] = TypeAdapter(converter.cls).validator.validate_python
    return converter.readers.get(())


def _read_union(converter: Converter, reading: Reading, plain: Any) -> Any:
    """Convert a value with the first member that accepts it. A plain value does not say which member it was."""
    members = converter.members
    if len(members) == 1:
        return _read(members[0], reading, plain)

    reasons: list[str] = []
    records = [member for member in members if member.is_dataclass or is_model(member.cls)]
    if reading.is_written and len(records) > 1 and isinstance(plain, dict):  # The fields decide the class.
        if (record := _choose_record(converter, records, reading, plain, reasons)) is not None:
            return record
        members = [member for member in members if member not in records]

    subclasses = {member.cls for member in members if member.cls in DICT_SUBCLASSES}
    if sum(cls.__name__ in reading.classes for cls in subclasses) > 1:  # A wrong choice is worse than a dictionary.
        reading = reading._replace(classes=(NEWER_FORMS,) if NEWER_FORMS in reading.classes else ())

    for member in sorted(members, key=partial(_rank, converter, reading, plain)):
        with suppress(ValueError):
            value = _read(member, reading, plain, is_member=True)
            # A member such as an unknown class accepts every value, but must not take another member's value.
            classes = member.members if member.is_union else [member]  # An alias may stand for another union.
            fits = any(inner.is_instance(value) or inner.has_shape(value) for inner in classes)
            if value is not plain or member.check is not None or fits:
                return value
    if not reading.is_written and any(member.is_newer_form for member in members):
        return converter.restore(plain, reading.classes)
    is_tolerated = not reading.is_json and any(member.cls in TIMES for member in members)
    if is_tolerated or (not reading.is_event and any(_is_unknown_class(member) for member in members)):
        return plain
    raise MismatchError(converter, plain, "; ".join(reasons))


def _is_unknown_class(converter: Converter) -> bool:
    return converter.check is None and converter.cls is not Any and _choose_reader(converter) is _read_other


def _rank(union: Converter, reading: Reading, plain: Any, member: Converter) -> tuple[bool, ...]:
    """Return the sort key of a union's member. Plain members come first, so a string stays one for `UUID | str`."""
    cls = member.cls
    is_own_class = type(plain) is cls and cls.__module__ != "builtins"
    names = () if reading.classes is EVERYTHING else reading.classes
    is_named = any(lost.__name__ in names for lost in member.lost_classes) and member.has_shape(plain)
    # Python sends a named tuple as a tuple. `EVERYTHING` marks a task's result, and `converts_arrays` a caller's value.
    is_from_python = not reading.is_written and (reading.converts_arrays or reading.classes is EVERYTHING)
    is_unlikely = (
        (cls is timedelta and type(plain) is str and (reading.is_event or not reading.is_json))
        or (cls in COLLECTIONS and type(plain) is not cls)
        or (cls in SEQUENCES and type(plain) is str and reading.is_written)
        or (is_named_tuple(cls) and type(plain) is list and is_from_python)
        or (is_typed_dict(cls) and not (isinstance(plain, dict) and find_required_keys(cls) <= plain.keys()))
    )
    is_converted = member.needs_rebuilding or cls in TIMES or _is_unknown_class(member)
    # A `Counter` would take the dictionary of a dataclass, and `datetime` would read a date as midnight.
    has_date = any(other.cls is date for other in union.members)
    may_be_date = has_date and type(plain) is str and len(plain) <= len("2030-01-31")
    is_greedy = cls is datetime and reading.is_written and may_be_date
    return not is_own_class, not is_named, is_unlikely, cls in DICT_SUBCLASSES, is_converted, is_greedy


def _choose_record(
    union: Converter, members: list[Converter], reading: Reading, plain: dict[str, Any], reasons: list[str]
) -> Any:
    """Rebuild JSON as the class that has all its fields, or else as the class whose `Literal` field matches.

    If no class fits, add to the `reasons` and return None. An event that fits several equally well is refused.
    """
    fitting = []
    tagged = []
    for member in members:
        name = format_annotation(member.annotation)
        try:
            record = _read(member, reading, plain)
        except ValueError as error:
            reasons.append(_explain(error, name, member).message)
            continue
        known_names = record.model_fields_set if is_model(member.cls) else fields_of(record).keys() & plain.keys()
        if len(known_names) >= len(plain):
            fitting.append(record)
        elif not reading.is_event or any(member.fields.get(known, ANY).options for known in known_names):
            tagged.append(record)
        else:
            reasons.append(f"{name} has no field {', '.join(sorted(plain.keys() - known_names))}")

    # Prefer a class with exactly these fields to a class that has further fields.
    best = [record for record in fitting if len(fields_of(record)) == len(plain)] or fitting or tagged
    if len(best) > 1 and reading.is_event:
        names = " and ".join(type(record).__name__ for record in best)
        raise MismatchError(union, plain, f'it fits {names}: give each class a field such as `kind: Literal["paid"]`')
    return best[0] if best else None
