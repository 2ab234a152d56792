"""Validates requests with the protocol's value types (`Kind` objects), and describes those types in OpenAPI.

Values have the same names, units and limits as in the protocol, so these are defined only once: `delay_ms` is an
integer everywhere. Responses use the same names, so you can send one queue's options to create another queue.
"""

import re
from collections.abc import AsyncIterator, Collection, Mapping
from typing import Annotated, Any

from fastapi import Depends, Request
from pydantic import GetCoreSchemaHandler, GetJsonSchemaHandler
from pydantic_core import CoreSchema, PydanticCustomError, core_schema

from ...common.errors import shown
from ...common.units import MOMENT_SECONDS, RATE_MAX, RATE_PERIOD_MAX_MS, SECONDS_MAX
from ...protocol import kinds, limits
from ...protocol.kinds import Integer, Kind
from ...protocol.operations import NAME, NUMBER, OPERATIONS, OTHER_NAME, POSITION
from ..access import caller_of
from ..errors import Malformed

Schema = dict[str, Any]
INTEGER = re.compile(r"-?\d{1,19}", re.ASCII)
SURROGATE = re.compile(r"[\ud800-\udfff]")  # Matches a lone surrogate, which JSON can express but UTF-8 cannot.
WAIT_MAX_MS = 30_000  # The longest wait for one request. Most proxies time out a request after 60 s.


class _Json(Kind):
    words = "any JSON value"

    def fits(self, value: Any) -> bool:
        return True


JSON_VALUE = _Json()


class Validator:
    """The base class of annotations that validate a value with `validate` and document it with `schema`."""

    def __get_pydantic_core_schema__(self, source: Any, handler: GetCoreSchemaHandler) -> CoreSchema:
        return core_schema.no_info_plain_validator_function(self.validate)

    def __get_pydantic_json_schema__(self, schema: CoreSchema, handler: GetJsonSchemaHandler) -> Schema:
        return self.schema

    @property
    def schema(self) -> Schema:
        raise NotImplementedError

    def validate(self, value: Any) -> Any:
        raise NotImplementedError


class Validated(Validator):
    """An annotation that validates a value against `kind`, as in `Annotated[str, Validated(NAME)]`.

    Set `in_address` for values in the URL, where numbers and booleans arrive as strings.
    """

    def __init__(self, kind: Kind, in_address: bool = False) -> None:
        self.kind = kind
        self._in_address = in_address

    @property
    def schema(self) -> Schema:
        return schema_of(self.kind)

    def validate(self, value: Any) -> Any:
        if self.kind is JSON_VALUE:
            return value
        converted = _from_text(value, self.kind) if self._in_address else _from_json(value)
        if not self.kind.fits(converted):
            raise _make_error(f"give {self.kind.words}")
        if isinstance(self.kind, kinds.Moment) and not self.kind.is_meant(converted):
            raise _make_error("give milliseconds since 1970, such as 1900000000000")
        return converted


class Fields(Validator):
    """An annotation for a JSON object with only these `fields`, as in `Annotated[dict[str, Any], Fields(...)]`."""

    def __init__(self, fields: Mapping[str, Kind], required: Collection[str] = (), at_most: int | None = None) -> None:
        self._fields = {name: Validated(kind) for name, kind in fields.items()}
        self._required = required
        self._at_most = at_most

    @property
    def schema(self) -> Schema:
        schema: Schema = {"type": "object", "properties": {name: field.schema for name, field in self._fields.items()}}
        schema |= {"additionalProperties": False} | ({"required": [*self._required]} if self._required else {})
        return schema if self._at_most is None else schema | {"maxProperties": self._at_most}

    def validate(self, value: Any) -> dict[str, Any]:
        """Check the names in a JSON object, and return the object with each value validated and converted."""
        if type(value) is not dict:
            raise _make_error("give a JSON object")
        for name in value:
            if name not in self._fields:
                raise _make_error(f"there is no field {shown(name)}; the fields are {', '.join(self._fields)}")
        if self._at_most is not None and len(value) > self._at_most:
            raise _make_error(f"give at most {self._at_most} of {', '.join(self._fields)}")
        for name in self._required:
            if name not in value:
                raise _make_error(f"{name} is missing")

        validated = {}
        for name, field_value in value.items():
            try:
                validated[name] = self._fields[name].validate(field_value)
            except PydanticCustomError as error:
                raise _make_error(f"{name} is {shown(field_value)}: {error.message()}") from None
        return validated


def _make_error(message: str) -> PydanticCustomError:
    return PydanticCustomError("wrong", "{what}", {"what": message})


def _from_text(value: Any, kind: Kind) -> Any:
    """Convert a string from the URL to the integer or boolean that `kind` expects. Leave other values unchanged."""
    if isinstance(kind, kinds.Nullable):
        kind = kind.kind
    match kind:
        case Integer():
            return int(value) if type(value) is str and INTEGER.fullmatch(value) else value
        case kinds.FLAG:
            # Ignore case, because Python clients send "True".
            return {"true": True, "false": False}.get(str(value).lower(), value)
    return value


def _from_json(value: Any) -> Any:
    """Convert a JSON value to the protocol's form: lists become tuples, and floats such as 1.0 become integers."""
    if type(value) is list:
        return tuple([_from_json(item) for item in value])
    if type(value) is str and not value.isascii() and SURROGATE.search(value):
        raise _make_error("use valid Unicode")
    return int(value) if type(value) is float and value.is_integer() else value


def schema_of(kind: Kind) -> Schema:
    """Return the JSON schema for one of the protocol's value types."""
    match kind:
        case _Json():
            return {}
        case kinds.Nullable():
            return {"anyOf": [schema_of(kind.kind), {"type": "null"}]}
        case kinds.Milliseconds():  # `duration_ms` refuses durations of SECONDS_MAX or more.
            return {"type": "integer", "minimum": kind.low, "maximum": min(kind.high, int(SECONDS_MAX * 1000) - 1)}
        # `Moment.is_meant` refuses small numbers, which are probably not timestamps in milliseconds.
        case kinds.Moment():
            timestamp = {"type": "integer", "minimum": MOMENT_SECONDS.start * 1000, "maximum": kind.high}
            return {"anyOf": [{"const": 0}, timestamp]}
        case kinds.Integer():
            return {"type": "integer", "minimum": kind.low, "maximum": kind.high}
        case kinds.Text():
            return {"type": "string", "minLength": kind.low, "maxLength": kind.high}
        case kinds.Name():
            return {"type": "string", "pattern": f"^{kinds.NAME_PATTERN.pattern}$"}
        case kinds.OneOf():
            return {"type": "string", "enum": [*kind.choices]}
        case kinds.FLAG:
            return {"type": "boolean"}
        case kinds.MAP:
            return {"type": "object"}
        case kinds.Rate():
            items = [Integer(1, RATE_MAX), Integer(1, RATE_PERIOD_MAX_MS)]
            return {"type": "array", "prefixItems": [*map(schema_of, items)], "minItems": 2, "maxItems": 2}
        case kinds.ListOf():
            return {"type": "array", "items": schema_of(kind.item), "minItems": kind.low, "maxItems": kind.high}
    raise TypeError(f"JSON has no {type(kind).__name__}")


def for_client(values: Mapping[str, Any]) -> dict[str, Any]:
    """Convert API values to arguments of the Python client, which uses seconds and drops the `_ms` suffix."""
    return {
        name.removesuffix("_ms"): value / 1000 if name.endswith("_ms") and value is not None else value
        for name, value in values.items()
    }


class QueryOptions:
    """A FastAPI dependency that returns the given query parameters as arguments for the Python client.

    It is faster than declaring each parameter, because FastAPI would look up every one of them in every request.
    """

    def __init__(self, fields: Mapping[str, Kind]) -> None:
        self._fields = {
            name: Validated(kind.kind if isinstance(kind, kinds.Nullable) else kind, True)
            for name, kind in fields.items()
        }

    @property
    def parameters(self) -> list[Schema]:
        """The OpenAPI descriptions of the query parameters."""
        return [
            {"name": name, "in": "query", "required": False, "schema": field.schema}
            for name, field in self._fields.items()
        ]

    async def __call__(self, request: Request) -> dict[str, Any]:
        """Validate the query parameters that are among the fields, and return them as arguments for the client."""
        options: dict[str, Any] = {}
        if not request.scope["query_string"]:
            return options

        for name, text in request.query_params.multi_items():
            if name in self._fields:
                try:
                    value = self._fields[name].validate(text)
                except PydanticCustomError as error:
                    raise Malformed(f"{name} is {shown(text)}", error.message()) from None
                # Only `after` may be repeated, so its values are collected in a list.
                options[name] = [*options.get(name, ()), value] if name == "after" else value
        return for_client(options)


# -- parameters that many routes share ---------------------------------------------------------------------------------


async def _read_wait(
    request: Request, wait_ms: Annotated[int, Validated(Integer(0, WAIT_MAX_MS), True)] = 0
) -> AsyncIterator[float]:
    """Yield the `wait_ms` query parameter in seconds.

    If it is not 0, the request counts towards the sender's limit on blocking requests.
    """
    if not wait_ms:
        yield 0.0
        return
    with caller_of(request).waiting():
        yield wait_ms / 1000


QueueName = Annotated[str, Validated(NAME)]
Name = Annotated[str, Validated(OTHER_NAME)]
# A table row's key. The limit here counts characters, and the client also checks the length in bytes.
RowKey = Annotated[str, Validated(kinds.Text(limits.ROW_KEY_BYTES, 1))]
Offset = Annotated[int, Validated(POSITION, True)]
Id = Annotated[int, Validated(NUMBER, True)]
Limit = Annotated[int, Validated(Integer(1, limits.ITEMS_MAX), True)]
OptionalLimit = Annotated[int | None, Validated(Integer(1), True)]  # An optional maximum count. None means no limit.
After = Annotated[str, Validated(kinds.Text())]
Flag = Annotated[bool, Validated(kinds.FLAG, True)]
Ttl = Annotated[int | None, Validated(OPERATIONS["hold"].kinds["lease_ms"], True)]
Wait = Annotated[float, Depends(_read_wait)]  # The `wait_ms` query parameter, converted to seconds.
