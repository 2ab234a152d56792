"""Decodes the events of a ZeroMQ socket monitor.

pyzmq has a function for this, but its module imports asyncio, which costs every process about 25 ms.
"""

import struct
from typing import NamedTuple

_HEAD = struct.Struct("=Hi")  # The layout is documented in zmq_socket_monitor(3).


class SocketEvent(NamedTuple):
    """An event such as `zmq.EVENT_CONNECTED`. Its `value` is a file descriptor, an error number or a status code."""

    event: int
    value: int


def socket_event(frames: list[bytes]) -> SocketEvent:
    """Return the event in a message from a monitor socket."""
    return SocketEvent(*_HEAD.unpack(frames[0]))
