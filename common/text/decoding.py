"""Decodes text files in UTF-8, with or without a byte order mark, or in UTF-16 as PowerShell 5 writes it.

All user-supplied text files and stdin are read through this module. Other encodings cannot be told apart, and a wrongly
decoded character would go unnoticed. So they are refused, with the line number, unless the user names one.
"""

import codecs
import logging
from collections.abc import Callable, Iterator
from functools import partial
from io import BytesIO
from itertools import chain
from pathlib import Path
from typing import BinaryIO, Final

from ..errors import InvalidArgument, TooLarge

log = logging.getLogger("penstock")

UTF8_BOM: Final = codecs.BOM_UTF8
UTF16_BOMS: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
PART_BYTES: Final = 1 << 16
ESCAPED_CHARS_MAX: Final = 6  # JSON needs up to this many characters for one byte.
# The default limit for a line. It holds a message of 64 MiB as JSON, together with its properties.
LINE_MAX: Final = 400 << 20
SAVE_AS: Final = "save it as UTF-8, or convert it: iconv -f WINDOWS-1252 -t UTF-8"


def read_text(path: Path | str) -> str:
    """Return the text of a file. Raises OSError, or InvalidArgument with the file name and line number."""
    return text_of(Path(path).read_bytes(), str(path))


def choose_codec(data: bytes) -> str:
    """Return the codec that the byte order mark of `data` declares, or else UTF-8."""
    return "utf-16" if data.startswith(UTF16_BOMS) else "utf-8"


def text_of(data: bytes, name: str, encoding: str | None = None, hint: str = SAVE_AS) -> str:
    """Decode `data`, removing a byte order mark but keeping line endings. `encoding` replaces the usual codec.

    Raises InvalidArgument, with `name` in its message, if the data is not valid text. `hint` is for a wrong byte.
    """
    codec = encoding or choose_codec(data)
    try:
        text = data.decode(codec).removeprefix("\ufeff")
    except LookupError:
        raise InvalidArgument(f"there is no encoding {codec!r}", "give a name such as cp1252 or utf-16") from None
    except UnicodeDecodeError as error:
        if codec == "utf-16":
            raise _make_utf16_error(name) from error
        line = error.object.count(b"\n", 0, error.start) + 1
        raise _make_byte_error(name, line, error.object[error.start], codec, hint) from error
    if "\0" in text:
        raise _make_null_byte_error(name, text.count("\n", 0, text.index("\0")) + 1)
    return text


def text_lines(file: BinaryIO, name: str = "stdin", size_max: int = LINE_MAX) -> Iterator[str]:
    """Yield the lines of a file without their line endings. In a file without any LF, a CR ends a line.

    Raises InvalidArgument at the first invalid line, and TooLarge at a line of more than `size_max` bytes.
    """
    for number, line in enumerate(byte_lines(file, name, size_max, is_text=True), 1):
        try:
            text = line.decode()
        except UnicodeDecodeError as error:
            raise _make_byte_error(name, number, line[error.start], "utf-8", SAVE_AS) from error
        if "\0" in text:
            raise _make_null_byte_error(name, number)
        yield text


def is_utf16(file: BinaryIO) -> bool:
    """Return whether a file starts with a UTF-16 byte order mark, without consuming it.

    The result is False if the file object has no `peek` method.
    """
    peek: Callable[[int], bytes] | None = getattr(file, "peek", None)
    return peek is not None and peek(len(UTF16_BOMS[0])).startswith(UTF16_BOMS)


def byte_lines(file: BinaryIO, name: str = "stdin", size_max: int = LINE_MAX, is_text: bool = False) -> Iterator[bytes]:
    """Yield the lines of a file as bytes, without line endings. A UTF-16 file is converted to UTF-8.

    With `is_text`, a CR ends a line in a file that has no LF. Otherwise the CR may belong to a message, as in HL7.
    Raises TooLarge as soon as a line is known to have more than `size_max` bytes.
    """
    for number, raw_line in enumerate(_join_lines(_read_parts(file, name), name, size_max)):
        # Concatenated files also have byte order marks in the middle.
        line = raw_line.removeprefix(UTF8_BOM).rstrip(b"\r\n")
        # Check only the first line, whose number is 0.
        if not number and b"\r" in line:
            if is_text and not raw_line.endswith(b"\n"):
                yield from line.split(b"\r")
                return
            log.warning(
                "%s, line 1 contains carriage returns (CR), which do not end a line. If the file has CR line endings, "
                "convert it: tr '\\r' '\\n'",
                name,
            )
        yield line


def read_bytes(path: Path, size_max: int) -> bytes:
    """Return the content of a file or pipe. Raises OSError, or TooLarge if it has more than `size_max` bytes."""
    hint = f"at most {size_max}: write larger data to a file and send its path"
    size = path.stat().st_size
    if size > size_max:
        raise TooLarge(f"{path}: {size} bytes are more than the broker takes at once", hint)

    # A pipe has no size in advance, so check again while reading.
    content = bytearray()
    with path.open("rb") as file:
        while part := file.read(PART_BYTES):
            content += part
            if len(content) > size_max:
                raise TooLarge(f"{path} has more bytes than the broker takes at once", hint)
    return bytes(content)


def _read_parts(file: BinaryIO, name: str) -> Iterator[bytes]:
    """Return the content of a file in parts of limited size. A newline is always the last byte of its part."""
    first = file.readline(PART_BYTES)
    if first.startswith(UTF16_BOMS):
        return _convert_utf16(first, file, name)
    return chain([first], iter(partial(file.readline, PART_BYTES), b"")) if first else iter(())


def _join_lines(parts: Iterator[bytes], name: str, size_max: int) -> Iterator[bytes]:
    """Join `parts` into lines. Raises TooLarge if a line would have more than `size_max` bytes."""
    pending_parts: list[bytes] = []  # The parts of the current line, while its end has not been read.
    number = 1  # The number of the current line.
    size = 0  # The bytes of the current line so far.
    for part in parts:
        size += len(part)
        # A byte order mark and the line ending do not count towards the limit.
        if size > size_max + len(UTF8_BOM + b"\r\n"):
            raise TooLarge(
                f"{name}, line {number} has more than {size_max} bytes",
                "check that the input has one item on each line; write larger data to a file and send its path",
            )

        if not part.endswith(b"\n"):
            pending_parts.append(part)
            continue
        if pending_parts:
            part = b"".join([*pending_parts, part])
            pending_parts = []
        yield part
        number = number + 1
        size = 0

    if size:  # The last line has no line ending.
        yield b"".join(pending_parts)


def _convert_utf16(first: bytes, file: BinaryIO, name: str) -> Iterator[bytes]:
    """Yield the parts of a UTF-16 file as UTF-8. `first` holds the bytes that were already read."""
    decoder = codecs.getincrementaldecoder("utf-16")()
    try:
        for part in chain([first], iter(lambda: file.read(PART_BYTES), b"")):
            yield from BytesIO(decoder.decode(part).encode())
        decoder.decode(b"", final=True)
    except UnicodeError as error:
        raise _make_utf16_error(name) from error


def _make_byte_error(name: str, line: int, byte: int, codec: str, hint: str) -> InvalidArgument:
    return InvalidArgument(f"{name}, line {line}: the byte 0x{byte:02x} is no {codec.upper()}", hint)


def _make_null_byte_error(name: str, line: int) -> InvalidArgument:
    return InvalidArgument(
        f"{name}, line {line}: there are null bytes, as in UTF-16 or a binary file", "save it as UTF-8"
    )


def _make_utf16_error(name: str) -> InvalidArgument:
    return InvalidArgument(f"{name} is UTF-16 and damaged, perhaps cut off", "save it as UTF-8")
