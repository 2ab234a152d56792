"""The shared file with what each worker process runs, and what it must not begin."""

import struct
from pathlib import Path

import pytest

from penstock.compute.protocol.running_slots import RunningSlots


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "slots"


def test_what_one_process_marks_another_one_reads(path: Path) -> None:
    ours, theirs = RunningSlots.create(path, 3), RunningSlots(path)
    theirs.mark(2, 7, 40, 10)
    running = ours.read(2)
    assert running is not None
    assert running[:3] == (7, 40, 10)
    assert running.started_ns > 0
    theirs.clear(2)
    assert [ours.read(rank) for rank in range(3)] == [None] * 3


def test_a_mark_that_is_only_half_written_says_nothing(path: Path) -> None:
    path.write_bytes(struct.pack("<QQQQ", 7, 40, 0, 0) + bytes(32))
    assert RunningSlots(path).read(0) is None


def test_only_the_jobs_behind_a_place_may_not_begin(path: Path) -> None:
    ours, theirs = RunningSlots.create(path, 2), RunningSlots(path)
    theirs.mark(1, 7, 40, 1)
    assert ours.stop_before(1, chunk=5, index=41, last_chunk=6) == theirs.read(1)
    may_begin = {(chunk, place): theirs.may_begin(1, chunk, place) for chunk in (4, 5, 6, 7) for place in (40, 41)}
    assert [job for job, allowed in may_begin.items() if not allowed] == [(5, 41), (6, 40), (6, 41)]
    assert theirs.may_begin(0, 5, 41), "each rank has its own"
