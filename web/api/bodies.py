"""Parses request bodies and formats message bodies, as raw bytes, JSON or msgpack."""

import re
from base64 import b64encode
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Callable
from dataclasses import dataclass, replace
from hashlib import sha256
from typing import Annotated, Any, Final

import msgpack
from fastapi import Depends, Header, Request, Response

from ...client.jobs.spec import JobSpec
from ...client.messages.message import BaseMessage
from ...client.types.headers import TRACE, TRACE_STATE, trace_id
from ...common.errors import InvalidArgument, ProtocolError, TooLarge
from ...protocol import values
from ...protocol.headers import FROM_PARENTS
from ...protocol.plain_bytes import strip_classes
from ..conversions import MSGPACK as MSGPACK
from ..conversions import pack_arguments, pack_row_value, parse_arguments
from ..errors import Malformed
from ..workers import WORKER_MIN_BYTES, run_conversion

JSON: Final = "application/json"
LINES: Final = "application/x-ndjson"
LINES_PATTERN: Final = re.compile(
    r"(application|text)/(x-|vnd\.)?(ndjson|ldjson|jsonl|json-?lines)(\+json)?"
)  # JSON Lines has no registered media type, so accept all common spellings.
BYTES: Final = "application/octet-stream"
# The largest JSON or msgpack value that the server converts, in bytes. A worker may need seconds and a few
# hundred MiB for it.
VALUE_MAX: Final = 8 << 20
PANDAS_MAX: Final = 128 << 20  # The limit for a result with a data frame or Series, whose columns are decoded quickly.
MESSAGES_MAX: Final = 100_000  # The most messages in one request, which matches the broker's default limit.
# Content types that count as unspecified. curl sends the form type by default, whatever the body is.
UNSPECIFIED_TYPES: Final = ("", "application/x-www-form-urlencoded")
_VALUE: Final[dict[str, Any]] = {JSON: {"schema": {}}, MSGPACK: {"schema": {"type": "string", "format": "binary"}}}
# The OpenAPI description of a request body that holds one value.
VALUE_BODY: Final[dict[str, Any]] = {"requestBody": {"required": True, "content": _VALUE}}


def media_type(request: Request) -> str:
    """Return the media type of the request body, or "" if the sender did not specify one."""
    kind = request.headers.get("content-type", "").partition(";")[0].strip().lower()
    return "" if kind in UNSPECIFIED_TYPES else kind


def accepts(request: Request, kind: str) -> bool:
    """Return whether the Accept header asks for the media type `kind`."""
    return kind in request.headers.get("accept", "")


async def read_job(request: Request, queue: str, options: dict[str, Any]) -> tuple[Any, dict[str, Any]]:
    """Return the arguments in the request body, and the options with which the task's annotations convert them.

    Large arguments are returned as `PackedArguments`, which only `commit_items` can submit.
    """
    body, is_packed = await _read_value_body(request)
    if len(body) < WORKER_MIN_BYTES:
        arguments, digits = parse_arguments(body, is_packed)
    else:
        arguments = await run_conversion(len(body), pack_arguments, body, is_packed)
        digits = "" if isinstance(arguments, bytes) else arguments.digits

    if isinstance(arguments, bytes):  # msgpack's bytes are not arguments, but a plain message.
        return arguments, options
    return arguments, {**options, "task": JobSpec(queue, options.get("task"), {}).as_text([digits])}


async def read_row_value(request: Request) -> bytes:
    """Return the request body as the packed value of a row. Raise Malformed or TooLarge."""
    body, is_packed = await _read_value_body(request)
    return await run_conversion(len(body), pack_row_value, body, is_packed)


async def _read_value_body(request: Request) -> tuple[bytes, bool]:
    """Return a body that holds one value, and whether it is msgpack. Raise TooLarge if it is too large."""
    body = await request.body()
    if len(body) > VALUE_MAX:
        size = f"the value has {len(body)} bytes, but the limit is {VALUE_MAX}"
        raise TooLarge(size, "send it with the Python client")
    return body, media_type(request) == MSGPACK


async def make_packed_response(data: bytes | None) -> Response:
    """Return a result as msgpack, in the plain form that clients in all languages can read."""
    data = data or b""
    return Response(await run_conversion(len(data), strip_classes, data), media_type=MSGPACK)


async def make_json_response[*Arguments](
    size: int, format_body: Callable[[*Arguments], bytes], *arguments: *Arguments
) -> Response:
    """Return a response with the JSON that `format_body` makes of `size` bytes of packed values."""
    return Response(await run_conversion(size, format_body, *arguments), media_type=JSON)


def check_result_size(data: bytes) -> None:
    """Raise TooLarge if a packed result is too large to be converted to JSON."""
    size = len(data)
    if size > VALUE_MAX and (size > PANDAS_MAX or not values.may_hold_pandas(data)):
        raise TooLarge(f"the result has {size} bytes, too many for JSON", f"ask for it with Accept: {MSGPACK}")


async def read_messages(request: Request) -> tuple[list[bytes], dict[str, Any] | None]:
    """Return the messages in the request body, and the headers to give each of them. Raise Malformed or TooLarge.

    JSON Lines has one message per line, and msgpack has a list of messages. Any other body is a single message, which
    keeps its content type as a header. The headers are None in all other cases.
    """
    body = await request.body()
    content_type = media_type(request)

    if LINES_PATTERN.fullmatch(content_type):
        if body.startswith((BOM_UTF16_LE, BOM_UTF16_BE)):
            raise Malformed("the body is UTF-16", "save the file as UTF-8")
        if body.count(b"\n") > MESSAGES_MAX:
            raise TooLarge(f"the body has more than {MESSAGES_MAX} lines", "send several requests")
        lines = body.removeprefix(BOM_UTF8).split(b"\n")
        return [text for line in lines if (text := line.rstrip(b"\r"))], None

    if content_type != MSGPACK:
        headers = {"content-type": request.headers["content-type"]} if content_type else None
        return [body], headers

    return _unpack_messages(body), None


def _unpack_messages(body: bytes) -> list[bytes]:
    """Return the items of a msgpack list of bin values. Raise Malformed for any other body."""
    # Containers are refused before they are built, because millions of them would hold up other requests.
    unpacker = msgpack.Unpacker(max_buffer_size=len(body), max_array_len=0, max_map_len=0)
    hint = f"send a list of at most {MESSAGES_MAX} bin values, one for each message"
    try:
        unpacker.feed(body)
        count = unpacker.read_array_header()
        messages = [unpacker.unpack() for _ in range(min(count, MESSAGES_MAX))]
    except Exception as error:  # msgpack raises many exception types, and all of them mean that the body is invalid.
        raise Malformed(f"the body is not a valid msgpack list of bin values: {error}", hint) from error
    is_whole = len(messages) == count and unpacker.tell() == len(body)
    if not is_whole or not all(type(message) is bytes for message in messages):
        raise Malformed("the body is not a list of msgpack bin values", hint)
    return messages


def get_trace_headers(request: Request) -> dict[str, Any]:
    """Return the request's OpenTelemetry headers, which make the messages that it publishes part of the same trace."""
    headers = request.headers
    return {name: headers[name] for name in (TRACE, TRACE_STATE) if name in headers} if trace_id(headers) else {}


@dataclass(frozen=True)
class Received:
    """A received message.

    The body is in `text` if it is valid UTF-8, and otherwise in `base64`. With `jobs=true`, a job's decoded arguments
    are in `arguments`.

    Use `lease_token` to settle the message. It is null if the message was not leased. `attempt` counts the deliveries,
    including the current one. `published_at` is a Unix timestamp in seconds.
    """

    id: str
    lease_token: str | None
    attempt: int
    failures: int
    published_at: float
    key: str | None
    headers: dict[str, Any]
    text: str | None
    base64: str | None
    arguments: Any

    @classmethod
    def of(cls, message: BaseMessage, jobs: bool) -> Received:
        """Convert a message for a response. Only a leased message has a lease token.

        With `jobs`, `arguments` has the packed body until `unpack_arguments` is called. Otherwise the body is given as
        text, or as base64 if it is not UTF-8.
        """
        text = data = None
        if jobs and FROM_PARENTS in message.all_headers:
            raise InvalidArgument(f"job {message.id} has the results of other jobs as arguments", "run it in a pool")
        if not jobs:
            try:
                text = message.body.decode()
            except UnicodeDecodeError:
                data = b64encode(message.body).decode()

        token = getattr(message, "lease_token", None)
        return cls(
            message.id, token, message.attempt, message.failures, message.timestamp, message.key, message.headers,
            text, data, message.body if jobs else None,
        )  # fmt: skip

    def unpack_arguments(self) -> Received:
        """Return the message with its job's arguments decoded, or as base64 if they cannot be decoded."""
        if self.arguments is None:
            return self
        try:
            return replace(self, arguments=values.unpack(self.arguments))
        except ProtocolError:
            return replace(self, arguments=None, base64=b64encode(self.arguments).decode())


async def _make_once_id(
    request: Request, idempotency_key: Annotated[str | None, Header(min_length=1, max_length=1000)] = None
) -> str | None:
    """Turn the Idempotency-Key header into a `once` id.

    Requests with the same key, method and path take effect only once within 24 hours.
    """
    if idempotency_key is None:
        return None
    text = f"{request.method} {request.url.path} {idempotency_key}"
    return f"http:{sha256(text.encode()).hexdigest()}"


Once = Annotated[str | None, Depends(_make_once_id)]
REPLAY_HEADERS: Final = {"Idempotent-Replayed": "true"}
