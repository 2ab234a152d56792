"""Decodes untrusted msgpack data, using no more time and memory than legitimate data of the same size would need.

msgpack alone does not guarantee this. A few bytes can declare nested lists of a million items each, and msgpack
allocates memory for all of them. An empty dictionary is one byte on the wire but 64 bytes in memory. So `unpack` reads
large inputs twice. The first pass builds nothing: it checks that every declared item is present, and limits the nesting
depth. The second pass counts the items of lists and dictionaries as they are built.
"""

from collections.abc import Callable
from typing import Any, Final

import msgpack

from ..common.errors import ProtocolError
from .limits import FRAME_ITEMS_MAX, LIST_MAX, NAMES_MAX

SMALL_BYTES: Final = 1024  # Data up to this size takes less than a millisecond to decode, whatever it contains.
LEVELS_MAX: Final = 1024  # The size of msgpack's internal stack, which limits the nesting depth.
CONTAINER_ITEMS = 8  # An empty list or dictionary takes about as much memory as this many items.


def unpack(
    data: bytes, subject: str, use_list: bool = True, max_depth: int | None = None, max_list_length: int = LIST_MAX
) -> Any:
    """Decode msgpack data. Raises ProtocolError, which names `subject`, if the data is invalid or exceeds a limit.

    `max_depth` is the maximum nesting depth, which is not checked for small data. Pass None for data from a broker or
    its disk: a broker has already checked it, so no limits are applied.
    """
    try:
        # The slice tests len(data) <= SMALL_BYTES without the cost of a function call per message.
        if max_depth is None or not data[SMALL_BYTES : SMALL_BYTES + 1]:
            return msgpack.unpackb(data, use_list=use_list)

        check_levels(data, subject, max_depth)
        # The hooks count the items of each list, dictionary and extension as msgpack builds it.
        count_items = _make_item_counter(subject)
        return msgpack.unpackb(
            data, use_list=use_list, max_array_len=max_list_length, max_map_len=NAMES_MAX,
            list_hook=count_items, object_hook=count_items,
            ext_hook=lambda code, content: count_items(msgpack.ExtType(code, content)),
        )  # fmt: skip
    except ProtocolError:
        raise
    except Exception as error:  # msgpack raises a dozen exception types, and all of them mean invalid data.
        raise ProtocolError(f"{subject} is not msgpack, or too large: {type(error).__name__}: {error}") from error


def check_levels(data: bytes, subject: str, max_depth: int) -> None:
    """Raise ProtocolError if the data is nested more than `max_depth` deep, without building any objects.

    Damaged data raises msgpack's own exceptions.
    """
    # Nested one-item lists, which fill msgpack's stack until only `max_depth` levels are left.
    filler = b"\x91" * (LEVELS_MAX - max_depth)
    reader = msgpack.Unpacker(max_buffer_size=len(filler) + len(data))
    reader.feed(filler)
    reader.feed(data)
    try:
        # Skipping a value walks through all of its items, and builds none of them.
        reader.skip()
    except msgpack.StackError as error:
        raise ProtocolError(f"{subject} has lists and maps more than {max_depth} levels deep") from error


def _make_item_counter(subject: str) -> Callable[[Any], Any]:
    """Return a msgpack hook that counts the items of all containers, and raises ProtocolError if there are too many."""
    remaining_items = FRAME_ITEMS_MAX

    def count_items(container: Any) -> Any:
        nonlocal remaining_items
        remaining_items -= CONTAINER_ITEMS + len(container)
        if remaining_items < 0:
            raise ProtocolError(
                f"{subject} has lists and maps with more than {FRAME_ITEMS_MAX} places", "send less at once"
            )
        return container

    return count_items
