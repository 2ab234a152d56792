"""Recognizes the compression and the format of the input of --from, which may be a pipe without a telling name."""

import gzip
import io
import os
import re
import shlex
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, BinaryIO, Final, NamedTuple, cast

from ...common.errors import InvalidArgument
from ...common.spreadsheets.table_file import read_data
from ...common.text.decoding import PART_BYTES, UTF16_BOMS

GZIP_MAGIC: Final = b"\x1f\x8b"
ZIP_MAGIC: Final = b"PK\x03\x04"
JSON_LINES_SUFFIXES: Final = (".jsonl", ".ndjson")
JSON_START: Final = re.compile(r"""\s*(\[\s*)?\{\s*(["']|\}\s*$)""", re.MULTILINE)
CHECKED_BYTES: Final = 256 << 20  # After a bad line, at most this much is unpacked to see whether the file is damaged.


class Packing(NamedTuple):
    """A format that --from does not read. `command` writes the content to stdout, or extracts an archive's files."""

    name: str
    command: str
    is_archive: bool = False


# The formats, by a regular expression that matches the first bytes of a file.
PACKINGS: Final = {
    GZIP_MAGIC: Packing("gzip twice", "gzip -dc"),  # The outer layer is removed before this is compared.
    rb"BZh[1-9](1AY&SY|\x17rE8P)": Packing("bzip2", "bzip2 -dc"),
    rb"\xfd7zXZ\x00": Packing("xz", "xz -dc"),
    rb"\x5d\x00\x00": Packing("lzma", "xz -dc"),
    rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18": Packing("zstd", "zstd -dc"),
    rb"(\x04\x22\x4d|\x02\x21\x4c)\x18": Packing("lz4", "lz4 -dc"),
    rb"LZIP\x01": Packing("lzip", "lzip -dc"),
    rb"\x89LZO\x00": Packing("lzop", "lzop -dc"),
    rb"\x1f\x9d": Packing("compress", "gzip -dc"),
    rb"7z\xbc\xaf\x27\x1c": Packing("7-Zip", "7z x", is_archive=True),
    rb"Rar!\x1a\x07": Packing("RAR", "unrar x", is_archive=True),
    rb"(?s).{257}ustar(\x00|  \x00)": Packing("tar", "tar -xf", is_archive=True),
}


class TableInput(NamedTuple):
    """The unpacked content of the input, and its name for messages. Only JSON Lines stays a stream."""

    content: BinaryIO | bytes
    name: str


class _RewoundStream(io.RawIOBase):
    """A stream that repeats the bytes that were already read from a file, and then continues with the file."""

    def __init__(self, head: bytes, file: BinaryIO) -> None:
        self._head = io.BytesIO(head)
        self._file = file

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = self._head.read(len(buffer)) or self._file.read(len(buffer))
        buffer[: len(data)] = data
        return len(data)


@contextmanager
def unpack_table(file: BinaryIO, path: str, has_layout: bool) -> Iterator[TableInput]:
    """Unpack a file if it is compressed with gzip, and recognize its format. Raises InvalidArgument.

    `has_layout` says that the user has given an option that only CSV files and workbooks have.
    """
    name = "stdin" if path == "-" else path
    head, file = _peek(file)
    if not head.startswith(GZIP_MAGIC):
        yield _recognize_format(file, head, path, name, has_layout, is_gzip=False)
        return

    try:
        with gzip.GzipFile(fileobj=file, mode="rb") as unpacked:
            head, content = _peek(cast(BinaryIO, unpacked))
            table = _recognize_format(content, head, path, name, has_layout, is_gzip=True)
            try:
                yield table
            except InvalidArgument:
                # Damage may first show as a bad line, because the checksum is at the end of the file.
                unpacked.seek(CHECKED_BYTES, os.SEEK_CUR)
                raise
    except (EOFError, gzip.BadGzipFile, zlib.error) as error:
        raise InvalidArgument(
            f"{name} is a damaged or incomplete gzip file, so no job is submitted: {error}",
            "download or compress it again",
        ) from error


def _peek(file: BinaryIO) -> tuple[bytes, BinaryIO]:
    """Return the first bytes of a file or pipe, and a stream that still has its whole content."""
    head = file.read(PART_BYTES)
    if len(head) < PART_BYTES:  # A terminal would wait for more input if it were read again.
        return head, io.BytesIO(head)
    return head, io.BufferedReader(_RewoundStream(head, file), PART_BYTES)


def _recognize_format(file: BinaryIO, head: bytes, path: str, name: str, has_layout: bool, is_gzip: bool) -> TableInput:
    """Return the content with its format. JSON Lines stays a stream, whereas other tables are read into memory.

    `head` holds the first bytes of `file`, and `is_gzip` says that both are already decompressed. `has_layout` says
    that the user has given an option for CSV files or workbooks. Raise InvalidArgument for an archive, an unsupported
    compression, or a gzip file that unpacks to too much data.
    """
    for pattern, packing in PACKINGS.items():
        if re.match(pattern, head):
            raise _make_refusal(packing, path, name, is_gzip)

    has_json_suffix = path.lower().removesuffix(".gz").endswith(JSON_LINES_SUFFIXES)
    is_zip = head.startswith(ZIP_MAGIC)
    if (has_json_suffix and not is_zip) or (not has_layout and _is_json_lines(head)):
        return TableInput(file, name)

    data = read_data(file, name)
    if is_zip and (archive := _find_zip_packing(data, _is_file(path) and not is_gzip)):
        raise _make_refusal(archive, path, name, is_gzip)
    return TableInput(data, name)


def decode_start(data: bytes) -> str:
    """Return the first characters of a file, which may not be text."""
    return data[:PART_BYTES].decode("utf-16" if data.startswith(UTF16_BOMS) else "utf-8-sig", errors="replace").lstrip()


def _is_json_lines(head: bytes) -> bool:
    """Return whether a file starts with a JSON object, unless that object is only the title of a CSV file."""
    text = decode_start(head)
    if not text.startswith("{") or not JSON_START.match(text):
        return False

    first_line, *other_lines = filter(None, map(str.strip, text.split("\n")))
    is_title = first_line.endswith("}") and len(other_lines) > 1 and not any(line[0] == "{" for line in other_lines)
    return not is_title


def _find_zip_packing(data: bytes, is_file: bool) -> Packing | None:
    """Return how to unpack a zip archive, or None if it may be a workbook, which is a zip archive too.

    `is_file` says that `unzip` could read the archive by its path.
    """
    import zipfile  # Imported late, because CSV files do not need it.

    try:
        members = zipfile.ZipFile(io.BytesIO(data)).namelist()
    except zipfile.BadZipFile, NotImplementedError, ValueError:  # The reader of workbooks reports the damage.
        return None
    # These members identify an Excel workbook and an OpenDocument file.
    if "[Content_Types].xml" in members or "mimetype" in members:
        return None
    if len(members) == 1 and is_file:
        return Packing("zip", "unzip -p")
    return Packing("zip", "unzip", is_archive=True)


def _is_file(path: str) -> bool:
    """Return whether another command could read the input by its path."""
    return path != "-" and not path.startswith(("/dev/fd/", "/dev/stdin")) and os.path.isfile(path)


def _make_refusal(packing: Packing, path: str, name: str, is_gzip: bool) -> InvalidArgument:
    """Return the error for a format that --from does not read, with the command that unpacks it."""
    # `quoted_path` is empty if the input is a pipe, which another command cannot read again.
    quoted_path = shlex.quote(f"./{path}" if path.startswith("-") else path) if _is_file(path) else ""
    # `tar -xf` removes gzip compression by itself.
    needs_gunzip = is_gzip and packing.name not in ("tar", "gzip twice")
    if packing.is_archive and not quoted_path:
        hint = f"save it as a file, extract the table with `{packing.command} FILE`, and give the table to --from"
    elif packing.is_archive and needs_gunzip:
        hint = f"unpack it with `gzip -dc {quoted_path} > FILE`, and extract the table with `{packing.command} FILE`"
    elif packing.is_archive:
        hint = f"extract the table with `{packing.command} {quoted_path}`, and give the table to --from"
    else:
        steps = ["gzip -dc", packing.command] if needs_gunzip else [packing.command]
        steps[0] = f"{steps[0]} {quoted_path}".rstrip()
        source = "the output of" if quoted_path else "it through"
        hint = f"pipe {source} `{' | '.join(steps)}` into this command, with --from -"

    verb = "packed" if packing.is_archive else "compressed"
    return InvalidArgument(f"{name} is {verb} with {packing.name}, which --from does not unpack", hint)
