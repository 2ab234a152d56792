"""Which jobs of an MPI batch task a pool leases and starts together. The ranks are fakes."""

from math import inf
from pathlib import Path
from typing import Any

import pytest
from dispatcher_stage import ERROR, Stage
from hypothesis import given
from hypothesis import strategies as st
from kit.shares import read_shares

from penstock.compute.dispatch.job_times import CHUNK_MAX, compute_mpi_batch_size
from penstock.compute.protocol.frames import Fault, Frame, Kind, pack, pack_results
from penstock.compute.protocol.leftovers import Leftovers
from penstock.compute.protocol.shares import GatheredResults, join_with_size, share_of, unpack_shares


def idle(folder: Path, ranks: int = 4) -> Stage:
    stage = Stage(folder, ranks)
    now_s = stage.now_s()
    stage.now_s = lambda: now_s  # Otherwise a pause of a busy machine lets the waiting jobs age.
    stage.finish()
    stage.source.done.clear()
    stage.workers.sent.clear()
    stage.dispatcher._jobs.ahead.forget_estimate()
    return stage


def give(stage: Stage, numbers: Any, task: str = "spread") -> list[Any]:
    messages = stage.prefetcher.give(numbers, task)
    stage.turn()
    return messages


def batches(stage: Stage) -> list[Frame]:
    """The frames that carry jobs, and do not only wake a rank."""
    return [frame for frame in stage.ranks.sent if frame.kind is Kind.MPI_BATCH and read_shares(frame)]


def shares(frame: Frame) -> list[list[int]]:
    every = read_shares(frame)
    return [[job.offset for job in share.metadata.iter_jobs()][: len(share.bodies)] for share in every]


def finish(stage: Stage, frame: Frame, seconds: float = 0.001, raises: bool = False, leftovers: int = 0) -> None:
    for rank in unpack_shares(frame.view)[0]:
        payload = pack([[Fault(frame.first, ERROR)] if raises else [], [0, 0, False], [None, None]])
        stage.dispatcher.handle(frame._replace(kind=Kind.SHARE_ENDED, rank=rank, seconds=seconds, payload=payload))
    stage.dispatcher.handle(frame._replace(kind=Kind.CHECKED, size=leftovers))
    if not raises:
        payload = join_with_size(pack_results([b"\x01"] * frame.size, []))
        stage.dispatcher.handle(frame._replace(kind=Kind.GATHERED, payload=payload))
    stage.turn()


def age(stage: Stage, seconds: float) -> None:
    for call in stage.mpi:
        call.since_s -= seconds
    stage.dispatcher._jobs.next_check_s = 0.0
    stage.turn()


@pytest.mark.slow
@given(st.integers(0, 100), st.integers(1, 300), st.integers(1, 40))
def test_the_shares_have_every_job_once_and_differ_by_one_at_most(first: int, size: int, ranks: int) -> None:
    every = [share_of(first, size, index, ranks) for index in range(ranks)]
    assert [place for share in every for place in share] == [*range(first, first + size)]
    assert len(every[0]) == max(map(len, every)) <= min(map(len, every)) + 1


@pytest.mark.slow
@given(st.integers(1, 50))
def test_gathered_results_may_be_cut_anywhere(step: int) -> None:
    fault = Fault(1, ERROR)
    stream = join_with_size(pack_results([b"a" * 70, None], [fault])) + join_with_size(pack_results([b""], []))
    gathered = GatheredResults()
    for start in range(0, len(stream), step):
        gathered.add(stream[start : start + step])
    assert (gathered.results, gathered.faults) == ([b"a" * 70, None, b""], [fault])


@pytest.mark.parametrize(
    ("available", "seconds_each", "bytes_each", "limit_s", "size"),
    [
        (1, None, 10, inf, 1),
        (1000, None, 10, inf, 8),
        (1000, 60.0, 10, inf, 8),
        (1000, 0.001, 10, inf, 96),
        (1000, 0.001, 10, 0.1, 24),
        (100_000, 0.0, 10, inf, CHUNK_MAX),
        (1000, 0.0, 4 << 20, inf, 8),
        (1000, 0.0, 64 << 20, inf, 2),
    ],
)
def test_the_size_of_a_batch_on_8_ranks(
    available: int, seconds_each: float | None, bytes_each: int, limit_s: float, size: int
) -> None:
    assert compute_mpi_batch_size(available, 8, seconds_each, bytes_each, limit_s) == size


def test_only_the_first_rank_gets_jobs_and_a_single_job_starts_at_once(tmp_path: Path) -> None:
    stage = idle(tmp_path)
    give(stage, [50])
    assert [(frame.rank, shares(frame)) for frame in stage.ranks.sent] == [
        (0, [[50], [], [], []]), (1, []), (2, []), (3, []),
    ]  # fmt: skip
    assert stage.workers.sent == []


def test_jobs_that_are_leased_one_by_one_run_together(tmp_path: Path) -> None:
    stage = idle(tmp_path)
    for number in range(50, 55):
        give(stage, [number])
    finish(stage, batches(stage)[0])
    assert shares(batches(stage)[1]) == [[51], [52], [53], [54]]
    finish(stage, batches(stage)[1])
    assert stage.source.done == [*range(50, 55)]


def test_a_cancelled_job_keeps_the_place_that_its_flag_names(tmp_path: Path) -> None:
    stage = idle(tmp_path)
    give(stage, [50])
    stage.source.to_cancel = give(stage, [51])
    stage.turn()
    give(stage, [52])
    finish(stage, batches(stage)[0])
    second = batches(stage)[1]
    assert (shares(second)[0], stage.flags.holds(second.batch, second.first)) == ([51], True)


def test_the_next_short_batch_is_on_its_way_and_comes_back_if_the_first_one_is_long(tmp_path: Path) -> None:
    stage = idle(tmp_path)
    give(stage, range(1000))
    assert len(batches(stage)) == 1, "nothing is known about the length of these jobs"
    finish(stage, batches(stage)[0], seconds=0.004)
    _, running, behind = batches(stage)
    assert (running.size, behind.size) == (100, 100)
    assert [(call["ranks"], call["jobs"]) for call in stage.dispatcher.describe_calls()] == [
        ((rank,), 25) for rank in range(4)
    ]
    age(stage, 1.0)
    request = stage.ranks.sent[-1]
    assert (request.kind, request.chunk, request.rank) == (Kind.TAKE_BACK, behind.chunk, 0)
    stage.dispatcher.handle(request)
    age(stage, 0.0)
    assert sorted(stage.source.released) == [*range(104, 1000)]
    assert stage.prefetcher.limit <= stage.prefetcher.taken, "the pool leases no more while all ranks are busy"


def test_long_jobs_are_leased_one_for_each_rank_and_none_ahead(tmp_path: Path) -> None:
    stage = idle(tmp_path)
    give(stage, range(4))
    assert stage.prefetcher.limit == stage.prefetcher.taken
    finish(stage, batches(stage)[0], seconds=30.0)
    assert stage.prefetcher.limit == stage.prefetcher.taken + 4


def test_a_stream_of_batches_does_not_starve_plain_jobs(tmp_path: Path) -> None:
    stage = idle(tmp_path)
    give(stage, range(100, 104))
    give(stage, [7], "t")
    for jobs in stage.scheduler._waiting:
        jobs.since_ms -= 1
    give(stage, range(104, 200))
    finish(stage, batches(stage)[0])
    assert (len(stage.workers.sent), len(batches(stage))) == (1, 1)
    stage.finish()
    assert len(batches(stage)) == 2


def test_a_call_that_raises_is_halved_and_only_a_job_that_is_alone_fails(tmp_path: Path) -> None:
    stage = idle(tmp_path)
    give(stage, range(4))
    for frame in (batches(stage)[number] for number in range(5)):
        finish(stage, frame, raises=[2] in shares(frame))
    assert [frame.size for frame in batches(stage)] == [4, 2, 2, 1, 1]
    assert (stage.source.done, stage.source.failed, stage.source.released) == ([0, 1, 3], [2], [])


def test_the_batch_that_waited_behind_a_crash_is_not_a_suspect(tmp_path: Path) -> None:
    stage = idle(tmp_path)
    give(stage, range(4))
    finish(stage, batches(stage)[0])
    give(stage, [4])
    give(stage, range(5, 9))
    assert [frame.size for frame in batches(stage)] == [4, 1, 4]
    assert stage.mpi.handle_world_exit(stage.ranks, 1, "it died", {})
    stage.turn()
    assert (stage.source.failed, shares(batches(stage)[3])) == ([4], [[5], [6], [7], [8]])


@pytest.mark.parametrize("why", [{"is_outside": True}, {"on_purpose": True}])
def test_a_job_is_not_charged_if_the_ranks_ended_for_another_reason(tmp_path: Path, why: dict[str, bool]) -> None:
    stage = idle(tmp_path)
    give(stage, [50])
    stage.mpi.handle_world_exit(stage.ranks, None, "they were ended", {}, **why)
    stage.turn()
    assert (stage.source.failed, len(batches(stage))) == ([], 2)


def test_batches_of_two_ranks_run_side_by_side_and_are_suspects_together(tmp_path: Path) -> None:
    stage = idle(tmp_path)
    give(stage, range(4), "pairs")
    assert [(frame.rank, shares(frame)) for frame in batches(stage)] == [(0, [[0], [1]]), (2, [[2], [3]])]
    stage.mpi.handle_world_exit(stage.ranks, 3, "it died", {})
    stage.turn()
    assert (stage.source.failed, [shares(frame) for frame in batches(stage)[2:]]) == ([], [[[0], []]])


def test_a_batch_that_was_queued_in_a_world_with_leftovers_is_sent_again(tmp_path):
    stage = idle(tmp_path)
    give(stage, range(4))
    finish(stage, batches(stage)[0])
    give(stage, [4])
    give(stage, range(5, 9))
    finish(stage, batches(stage)[1], leftovers=Leftovers.MESSAGES)
    assert [shares(frame) for frame in batches(stage)[2:]] == [[[5], [6], [7], [8]]] * 2
    finish(stage, batches(stage)[3])
    assert (stage.source.done, stage.source.failed, [*stage.mpi]) == ([*range(9)], [], [])


@pytest.mark.parametrize("task", ["spread", "wide"])
def test_a_stopping_pool_returns_a_job_that_waits_for_its_world(tmp_path, task):
    stage = idle(tmp_path)
    stage.ranks.is_ready = False
    give(stage, [50], task)
    stage.dispatcher.drain()
    assert (stage.source.released, stage.dispatcher.running, stage.ranks.sent) == ([50], 0, [])


def test_a_job_that_is_cancelled_while_its_world_starts_never_runs(tmp_path):
    stage = idle(tmp_path)
    stage.ranks.is_ready = False
    stage.source.to_cancel = give(stage, [50], "wide")
    stage.turn()
    stage.ranks.is_ready = True
    stage.turn()
    assert (stage.dispatcher.counters.cancelled, stage.dispatcher.running, stage.ranks.sent) == (1, 0, [])
