"""Sends large values to the broker in parts, and reads them back."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import batched, islice
from typing import TYPE_CHECKING, Any, Final

from ...protocol import wire
from ...protocol.buffers import Buffer
from ...protocol.bundles import NO_USER
from ...protocol.large_values import FILES, PART_BYTES
from ...protocol.limits import ITEMS_MAX
from ..connection.steps import AllOf, Steps
from ..session.request import Request

if TYPE_CHECKING:  # Worker processes must not import ZeroMQ before they need it.
    from ..connection.base_connection import BaseConnection

PARTS_IN_FLIGHT_MAX: Final = 2  # The most parts that are in flight. More would delay the broker's other clients.
PAYLOAD_BYTES: Final = 16  # An upper bound for what a payload adds to its only body.


def owner_of(connection: BaseConnection) -> Steps[str]:
    """Return the first part of the ids of this client's values."""
    return FILES if connection.session.files else (yield from user_of(connection))


def user_of(connection: BaseConnection) -> Steps[str]:
    if not connection.user_name:
        connection.user_name = (yield Request("whoami", {})).body["user"] or NO_USER
    return connection.user_name


def size_of(buffers: Iterable[Buffer]) -> int:
    return sum(map(len, buffers))


def send(connection: BaseConnection, args: Mapping[str, Any], buffers: Sequence[Buffer]) -> Steps[None]:
    """Claim a value, and send the parts that the broker lacks. `args` are the arguments of `value_put`."""
    start = (yield Request("value_put", args)).body["stored"]
    parts = _split_into_parts(buffers, start, min(PART_BYTES, connection.session.max_message - PAYLOAD_BYTES))
    # A request may still be on its way after a timeout, so it can refer only to memory that never changes.
    is_immutable = all(type(memoryview(buffer).obj) is bytes for buffer in buffers)
    pack = wire.chain_payload if is_immutable else wire.pack_payload
    requests = (Request("value_put", {**args, "start": offset}, pack([part])) for offset, part in parts)
    for request_group in batched(requests, PARTS_IN_FLIGHT_MAX, strict=False):
        yield AllOf([*request_group])


def _split_into_parts(buffers: Sequence[Buffer], start: int, size: int) -> Iterator[tuple[int, Any]]:
    """Cut the buffers into parts of `size` bytes from the position `start` on, and yield (position, part).

    The buffers count as one sequence of bytes, so a part may span several buffers. The last part may be shorter.
    """
    pending = list[memoryview]()  # the pieces of the part that is being filled
    free_bytes = size  # how many bytes that part still lacks
    bytes_to_skip = start

    for buffer in buffers:
        view = memoryview(buffer)[bytes_to_skip:]
        bytes_to_skip = max(0, bytes_to_skip - len(buffer))
        while view:
            pending.append(view[:free_bytes])
            view = view[free_bytes:]
            free_bytes = free_bytes - len(pending[-1])
            if not free_bytes:
                part = pending[0] if len(pending) == 1 else b"".join(pending)  # A single piece needs no copy.
                yield start, part
                pending = []
                free_bytes = size
                start = start + size
    if pending:
        yield start, b"".join(pending)


def count_claim(connection: BaseConnection, id: str) -> None:
    """Note that a part of this program is about to claim a value for the session. It must call `release` later."""
    with connection.lock:
        connection.claims[id] += 1


def release(connection: BaseConnection, ids: Iterable[str]) -> None:
    """End the session's claims on the values that no other part of this program needs, without waiting.

    A claim keeps the broker from deleting a value. The broker handles the request after all earlier ones, so a job that
    has just been sent still finds its values.
    """
    with connection.lock:
        # `claims` counts, for each value, the parts of this program that need it.
        connection.claims.subtract(ids := [*ids])
        # Select the values whose count has dropped to zero. `pop` also removes them from the counter.
        unneeded = iter([id for id in {*ids} if connection.claims[id] <= 0 and connection.claims.pop(id) <= 0])
        # Release them in requests of at most ITEMS_MAX ids. `dead` is set once the connection has ended for good.
        while connection.dead is None and (chunk := [*islice(unneeded, ITEMS_MAX)]):
            connection.ask(Request("value_release", {"ids": chunk}))


def read_next_parts(queue: str, offset: int, id: str, start: int, size: int | None) -> Steps[tuple[int, list[bytes]]]:
    """Return the size of a value that a job names, and its next few parts. `size` is None if it is unknown."""
    args = {"queue": queue, "offset": offset, "id": id}
    starts = range(start, size or start + 1, PART_BYTES)[:PARTS_IN_FLIGHT_MAX]
    yield AllOf(requests := [Request("value_read", {**args, "start": part_start}) for part_start in starts])
    return requests[0].body["size"], [wire.unpack_payload(request.data or b"")[0][0] for request in requests]


def read(
    queue: str, offset: int, id: str, size: int | None, write: Callable[[bytes], object], start: int = 0
) -> Steps[None]:
    """Pass a value that a job names to `write`, part by part. Raises NotFound or PermissionDenied."""
    while size is None or start < size:
        size, parts = yield from read_next_parts(queue, offset, id, start, size)
        for part in parts:
            write(part)
            start += len(part)
