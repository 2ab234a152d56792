"""Recognizes the compression and the format of the input of --from, which may be a pipe without a telling name."""

import gzip
import io
import re
import zlib
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, BinaryIO, Final, cast

from ...common.errors import InvalidArgument, shown
from ...common.spreadsheets import table_file
from ...common.text.decoding import PART_BYTES, UTF16_BOMS, choose_codec, text_lines, text_of
from ..common.json_text import parse_arguments

GZIP: Final = b"\x1f\x8b"
JSON_START: Final = re.compile(r"""(\[\s*)?\{\s*(["']|\}\s*$)""", re.MULTILINE)
JSON_HINT: Final = 'write one object on each line, such as {"x": 3}, or one array of objects'

Objects = Iterator[tuple[int, dict[str, Any]]]  # JSON objects, each with the number of its line or its array item.


@contextmanager
def open_table(file: BinaryIO, name: str, encoding: str | None) -> Iterator[Objects | bytes]:
    """Unpack a file, and give its objects if it is JSON, or else its bytes. Raises InvalidArgument."""
    try:
        with ExitStack() as stack:
            head, content = _peek(file, stack)
            if head.startswith(GZIP):
                head, content = _peek(cast(BinaryIO, gzip.GzipFile(fileobj=content, mode="rb")), stack)
            yield _read_content(content, head, name, encoding)
    except (EOFError, gzip.BadGzipFile, zlib.error) as error:
        problem = f"{name} is a damaged or incomplete gzip file, so no job is submitted: {error}"
        raise InvalidArgument(problem, "download or compress it again") from error


def _peek(file: BinaryIO, stack: ExitStack) -> tuple[bytes, BinaryIO]:
    """Return the first bytes of a file or pipe, and a stream that has its whole content until `stack` closes."""
    reader = io.BufferedReader(cast(io.RawIOBase, file), PART_BYTES)
    stack.callback(reader.detach)  # Otherwise the reader would close stdin.
    head = reader.peek()
    if len(head) < PART_BYTES:  # A terminal would wait for more input if it were read again.
        return head, io.BytesIO(head)
    return head, reader


def _read_content(file: BinaryIO, head: bytes, name: str, encoding: str | None) -> Objects | bytes:
    """Return the objects or the bytes of a file that starts with `head`. Only JSON Lines is read as a stream."""
    if head.startswith(table_file.ZIP):
        return table_file.read_data(file, name)
    if b"\0" in head and not encoding and not head.startswith(UTF16_BOMS):
        raise InvalidArgument(
            f"{name} has null bytes, as in an archive, an .xls file or UTF-16 without a byte order mark",
            'unpack it, save it as .xlsx or "CSV UTF-8", or give --encoding utf-16-le; only gzip is unpacked for you',
        )

    start = head.decode(choose_codec(head), errors="replace").removeprefix("\ufeff").lstrip()
    if name.lower().removesuffix(".gz").endswith((".jsonl", ".ndjson")) or _is_json_lines(start):
        if encoding:
            raise InvalidArgument(f"--encoding is given, but {name} is JSON Lines", "save the file as UTF-8")
        lines = enumerate(text_lines(file, name, table_file.LINE_BYTES_MAX), 1)
        values = ((n, parse_arguments(text, f"{name}, line {n}", JSON_HINT)) for n, text in lines if text.strip())
        return _check_objects(values, name)

    data = table_file.read_data(file, name)
    try:
        if start.startswith("["):
            return _check_objects(enumerate(parse_arguments(text_of(data, name, encoding), name, JSON_HINT), 1), name)
    except InvalidArgument:
        if JSON_START.match(start):  # No table starts with `[{"`, so this is damaged JSON.
            raise
    return data


def _is_json_lines(start: str) -> bool:
    """Return whether a file starts with a JSON object, unless that object is only the title of a CSV file."""
    if not start.startswith("{") or not JSON_START.match(start):
        return False

    first_line, *other_lines = filter(None, map(str.strip, start.split("\n")))
    is_title = first_line.endswith("}") and len(other_lines) > 1 and not any(line[0] == "{" for line in other_lines)
    return not is_title


def _check_objects(values: Iterable[tuple[int, Any]], name: str) -> Objects:
    """Yield the numbered values. Raise InvalidArgument if one of them is not an object, or if none has a key."""
    has_keys = False
    for number, value in values:
        if not isinstance(value, dict):
            raise InvalidArgument(f"{name}, line {number} is {shown(value)}", JSON_HINT)
        has_keys |= bool(value)
        yield number, value
    if not has_keys:
        raise InvalidArgument(f"{name} has no rows", JSON_HINT)
