"""Divides the jobs of an MPI batch among the ranks, and reassembles their results."""

from __future__ import annotations

from dataclasses import dataclass

import msgpack

from .frames import Fault


def share_of(first: int, size: int, index: int, ranks: int) -> range:
    """Return the indexes of the jobs that rank `index` of a communicator gets.

    Shares differ by at most one job, and the lowest ranks get the larger shares.
    """
    each, more = divmod(size, ranks)
    start = first + index * each + min(index, more)
    return range(start, start + each + (index < more))


@dataclass(slots=True)
class CommUse:
    """Counts of the MPI calls that a task has made on one rank during the current call."""

    collectives: int = 0  # The number of collective calls on `comm`, which must be equal on all ranks.
    calls: int = 0  # The number of all calls, which shows whether the task makes progress.
    is_inside: bool = False  # Whether the task is currently inside an MPI collective, send or receive call.


class GatheredResults:
    """The results of an MPI batch, in job order.

    They arrive as each rank's `pack_results` output, concatenated. That byte stream is split into frames at arbitrary
    positions.
    """

    def __init__(self) -> None:
        self.results: list[bytes | None] = []
        self.faults: list[Fault] = []
        # `max_buffer_size=0` lifts msgpack's default limit of 100 MiB.
        self._unpacker = msgpack.Unpacker(max_buffer_size=0, read_size=4096)

    def add(self, piece: bytes | memoryview) -> None:
        self._unpacker.feed(piece)
        for results, faults, _ in self._unpacker:
            self.results += results
            self.faults += [Fault(*fault) for fault in faults]
