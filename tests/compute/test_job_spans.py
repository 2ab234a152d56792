"""The traces of jobs whose process cannot make them, and of collective ones."""

from pathlib import Path
from typing import Any

import pytest
from dispatcher_stage import ERROR, Stage, fetching, member, wide_jobs
from kit.spans import Spans, attributes, seconds

from penstock.client.tracing import Tracing
from penstock.compute.dispatch.processes import Death
from penstock.compute.protocol.frames import EndedJob, Fault, Frame, Kind, pack_ended


def told() -> list[tuple[Any, ...]]:
    """The spans that the dispatcher has made: job or number of jobs, rank, and error."""
    spans = [attributes(span) for span in Spans().all]
    Spans.forget()
    names = ("messaging.message.id", "messaging.batch.message_count")
    return [(each.get(names[0]) or each[names[1]], each["penstock.rank"], each.get("error.type")) for each in spans]


@pytest.fixture
def traced(tmp_path: Path) -> Stage:
    Spans.forget()
    return Stage(tmp_path, tracing=Tracing())


def test_what_a_dead_process_ran_is_told_in_its_place(traced: Stage) -> None:
    traced.run(1, since_s=5.0)
    traced.dispatcher.handle_worker_death(Death(0, traced.slots.read(0), ERROR))
    assert seconds(Spans().one("process work")) == pytest.approx(5.0, abs=1.0)
    assert told() == [("work/1", 0, "E")]  # the others had not begun
    traced.dispatcher.handle_worker_death(Death(0, None, ERROR))
    assert told() == []


def test_the_call_of_a_batch_that_ended_its_process_is_one_span(traced: Stage) -> None:
    traced.run(0, 3)
    traced.dispatcher.handle_worker_death(Death(0, traced.slots.read(0), ERROR))
    assert told() == [(3, 0, "E")]


def test_each_concurrent_job_of_a_dead_process_is_told(traced: Stage) -> None:
    fetching(traced, 3)
    chunk = traced.chunk()
    stuck = EndedJob(chunk.chunk, chunk.batch, 1, 0.1, stuck_s=60.0)
    traced.dispatcher.handle(
        Frame(Kind.ENDED, batch=chunk.batch, payload=pack_ended([stuck], [None], [Fault(0, ERROR)]))
    )
    assert seconds(Spans().one("process work")) == pytest.approx(60.0, abs=1.0)
    assert told() == [("work/101", 0, "E")]
    traced.dispatcher.handle_worker_death(Death(0, None, ERROR))  # it was killed because of that job
    assert told() == [("work/100", 0, "E"), ("work/102", 0, "E")]


def test_a_collective_job_is_told_with_its_outcome(tmp_path: Path) -> None:
    Spans.forget()
    stage = wide_jobs(tmp_path, Tracing())
    member(stage, 0, 0)
    member(stage, 0, 1)
    assert told() == [("work/50", 0, None)]
    assert stage.mpi.handle_world_exit(stage.ranks, 2, "it died", {})
    assert told() == [("work/51", 2, "WorkerDied")]


def test_what_runs_at_the_end_of_a_pool_is_told(tmp_path: Path) -> None:
    Spans.forget()
    stage = wide_jobs(tmp_path, Tracing())
    stage.dispatcher.release_all()
    assert told() == [("work/50", 0, "Interrupted"), ("work/51", 2, "Interrupted")]
