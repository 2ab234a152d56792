"""Rewrites a packed value in its plain form, for a reader in another language that does not know extension type 88."""

import re
from functools import partial
from typing import Any, Final

import msgpack

from ..common.errors import ProtocolError
from .named_classes import ENUM, NAMED_TUPLE
from .standard_classes import NAMES
from .values import MADE_OF_ARRAYS, NESTED_MAX, WITH_CLASS, pack_plain, unpack

_TUPLE, _SET, _FROZEN_SET, _DATETIME, _TIME = b"TSFDt"  # These are the codes of extension types.
_PACKED_NAMES: Final = b"|".join(re.escape(msgpack.packb(name)) for name in (ENUM, NAMED_TUPLE, *NAMES))
_CLASS_START: Final = re.compile(b"%c[\\x92-\\x95](?:%b)" % (WITH_CLASS, _PACKED_NAMES))


def strip_classes(data: bytes) -> bytes:
    """Return a packed value without the classes that it carries. Raises ProtocolError if the bytes are invalid.

    A `Decimal`, a `UUID` and a path become strings. A time of pandas with nanoseconds has no plain form, and stays.
    """
    if not _CLASS_START.search(data):
        return data
    try:
        return _strip(0, data)
    except (ValueError, TypeError) as error:
        raise ProtocolError(f"these bytes are not a packed value: {error}", "pack it with msgpack") from error


def _strip(depth: int, data: bytes) -> bytes:
    packed: bytes = msgpack.packb(_read(depth, data))
    return packed


def _read(depth: int, data: bytes) -> Any:
    if depth > NESTED_MAX:
        raise ValueError(f"more than {NESTED_MAX} extension types are nested")
    return msgpack.unpackb(data, ext_hook=partial(_strip_extension, depth + 1), strict_map_key=False, use_list=False)


def _strip_extension(depth: int, code: int, data: bytes) -> Any:
    """Return the plain form of an extension, as a value that msgpack packs without help."""
    if code in (_TUPLE, _SET, _FROZEN_SET, MADE_OF_ARRAYS):
        return msgpack.ExtType(code, _strip(depth, data))
    if code != WITH_CLASS:
        return msgpack.ExtType(code, data)

    match _read(depth, data):
        case ["enum", *_, plain]:
            return plain
        case ["namedtuple", *_, items]:
            return msgpack.ExtType(_TUPLE, msgpack.packb(items))
        case ["datetime" | "time" as name, string, *_]:
            return msgpack.ExtType(_DATETIME if name == "datetime" else _TIME, msgpack.packb(string))
        case ["pandas.offset", *_]:
            return None
        case ["pandas.Timestamp", _, nanoseconds, _] | ["pandas.Timedelta", nanoseconds, "ns"] if nanoseconds % 1000:
            return msgpack.ExtType(code, data)
        case ["numpy.fortran" | "pandas.Timedelta", *_]:
            return msgpack.unpackb(pack_plain(unpack(msgpack.packb(msgpack.ExtType(code, data)))))
        case [_, plain, *_]:
            return plain
    raise ValueError("extension 88 must hold a name and a value")
