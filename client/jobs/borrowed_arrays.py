"""Lets a packed job refer to the caller's large arrays, instead of holding a copy of them until it is sent."""

from typing import Any

from ...common.library_values import get_loaded_class
from ...protocol.buffers import Buffer, Chain, concatenate


def borrow_arrays(row: Any, buffers: list[Buffer]) -> tuple[bytes | Chain, int]:
    """Return the body that consists of a row's packed `buffers`, and how many of its bytes are views of the row.

    Only the row's own arguments are borrowed, because packing may have made temporary arrays.
    """
    arguments = row.values() if type(row) is dict else row if type(row) in (list, tuple) else [row]
    owner_ids = {id(owner) for owner in map(_find_owner, arguments) if owner is not None}

    def is_borrowed(buffer: Buffer) -> bool:
        return type(buffer) is memoryview and id(_find_owner(buffer.obj)) in owner_ids

    borrowed_bytes = sum(map(len, filter(is_borrowed, buffers)))
    if not borrowed_bytes:
        return b"".join(buffers), 0
    return concatenate([buffer if is_borrowed(buffer) else bytes(buffer) for buffer in buffers]), borrowed_bytes


def _find_owner(value: Any) -> Any:
    """Return the array that has allocated the memory of `value`, or None if there is none.

    Another process or a device may write to other memory, such as a mapped file.
    """
    while isinstance(value, get_loaded_class("numpy", "ndarray")):
        if value.flags.owndata:
            return value
        value = value.base
    return None
