"""How the jobs of an MPI batch are divided among the ranks, and how their results come together again."""

from __future__ import annotations

from dataclasses import dataclass

import msgpack

from .frames import Fault


def share_of(first: int, size: int, index: int, ranks: int) -> range:
    """Return the places of the jobs that rank `index` of a communicator gets. Shares differ by at most one job, and
    the lowest ranks get the larger ones."""
    each, more = divmod(size, ranks)
    start = first + index * each + min(index, more)
    return range(start, start + each + (index < more))


@dataclass(slots=True)
class CommUse:
    """What a task has done with its communicator on one rank, in the current call."""

    collectives: int = 0  # collective calls, of which all ranks must make the same number
    unreceived: int = 0  # messages sent minus messages received, which must add up to 0 over all ranks
    is_inside: bool = False  # whether the task is in one of these calls now


class GatheredResults:
    """The results of a batch, in the order of its jobs.

    They arrive as the `pack_results` of one rank after the other. That stream is cut into frames at arbitrary bytes.
    """

    def __init__(self) -> None:
        self.results: list[bytes | None] = []
        self.faults: list[Fault] = []
        self._unpacker = msgpack.Unpacker(max_buffer_size=0, read_size=4096)  # 0 lifts the limit of 100 MiB

    def add(self, piece: bytes | memoryview) -> None:
        self._unpacker.feed(piece)
        for results, faults in self._unpacker:
            self.results += results
            self.faults += [Fault(*fault) for fault in faults]
