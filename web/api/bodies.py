"""Parses request bodies and formats message bodies, as raw bytes, JSON or msgpack."""

import json
import re
from base64 import b64encode
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from typing import Annotated, Any, Final

import msgpack
from fastapi import Depends, Header, Request, Response

from ...client.jobs.written import mark_as_text
from ...client.messages.message import BaseMessage
from ...client.types.headers import TRACE, TRACE_STATE, trace_id
from ...common.errors import ProtocolError, TooLarge
from ...protocol import values
from ...protocol.digits import drop_digits, parse_exactly
from ...protocol.plain_bytes import strip_classes
from ..errors import Malformed
from ..plain import run_conversion

JSON: Final = "application/json"
LINES: Final = "application/x-ndjson"
LINES_PATTERN: Final = re.compile(
    r"(application|text)/(x-|vnd\.)?(ndjson|ldjson|jsonl|json-?lines)(\+json)?"
)  # JSON Lines has no registered media type, so accept all common spellings.
MSGPACK: Final = "application/msgpack"
BYTES: Final = "application/octet-stream"
# The largest JSON or msgpack value that the server converts, in bytes. Converting it takes up to half a second and
# blocks all other requests.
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
    """Return the arguments in the request body, and the options with which the task's annotations convert them."""
    arguments = await read_value(request, parse_exactly)
    if isinstance(arguments, bytes):  # msgpack's bytes are not arguments, but a plain message.
        return arguments, options

    def split_digits() -> tuple[Any, dict[str, Any]]:
        text_options = mark_as_text(queue, arguments, options)
        with suppress(RecursionError):
            return drop_digits(arguments), text_options  # Plain floats are packed much faster.
        return arguments, text_options

    return await run_conversion(len(await request.body()), split_digits)


async def read_value(request: Request, loads: Callable[[bytes], Any] = json.loads) -> Any:
    """Parse the request body as JSON or msgpack. Raise Malformed if it is invalid, and TooLarge if it is too large."""
    body = await request.body()
    is_packed = media_type(request) == MSGPACK
    if len(body) > VALUE_MAX:
        size = f"the value has {len(body)} bytes, but the limit is {VALUE_MAX}"
        raise TooLarge(size, "send it with the Python client")

    try:
        return values.unpack(body) if is_packed else await run_conversion(len(body), lambda: loads(body))
    except (ValueError, RecursionError, ProtocolError) as error:
        name = "msgpack" if is_packed else "JSON"
        raise Malformed(f"the body is not valid {name}: {error}", f"send JSON, or {MSGPACK}") from error


async def make_packed_response(data: bytes | None) -> Response:
    """Return a result as msgpack, in the plain form that clients in all languages can read."""
    return Response(await run_conversion(len(data or b""), lambda: strip_classes(data or b"")), media_type=MSGPACK)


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

    try:
        messages = msgpack.unpackb(body, max_array_len=MESSAGES_MAX)
    except Exception as error:  # msgpack raises many exception types, and all of them mean that the body is invalid.
        raise Malformed(
            f"the body is not valid msgpack: {error}", "send a list of bin, one for each message"
        ) from error
    if type(messages) is not list or not all(type(message) is bytes for message in messages):
        raise Malformed("the body is not a list of msgpack bin values", "send one bin value per message")
    return messages, None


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
        """Convert a message for a response. With `jobs`, decode its body as a job's arguments, and otherwise as text.

        A body that cannot be decoded is given as base64. Only a leased message has a lease token.
        """
        text = data = arguments = None
        try:
            if jobs:
                arguments = message.arguments
            else:
                text = message.body.decode()
        except ProtocolError, UnicodeDecodeError:
            data = b64encode(message.body).decode()

        token = getattr(message, "lease_token", None)
        return cls(
            message.id, token, message.attempt, message.failures, message.timestamp, message.key, message.headers,
            text, data, arguments,
        )  # fmt: skip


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
