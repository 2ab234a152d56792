"""What a task learns about its job, and what it can report."""

import logging
import os
from typing import Any

import numpy
import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.client.messages.delivery import Span
from penstock.common.errors import InvalidArgument
from penstock.compute.tasks.current_job import JobLogHandler, Running, current_job, current_jobs
from penstock.compute.tasks.job_metadata import BatchMetadata, JobMetadata
from penstock.compute.tasks.saved_values import JobOrigin
from penstock.protocol.job_needs import Needs

ORIGIN = JobOrigin(("tcp://a:1",))
few = st.integers(1, 3)
spans = st.lists(st.tuples(st.integers(0, 10**6), st.integers(1, 9), few, few, few, few), max_size=6)


@pytest.mark.slow
@given(spans=spans, data=st.data())
def test_a_cut_has_the_metadata_of_its_jobs(spans: list[Span], data: st.DataObject) -> None:
    size = sum(count for _, count, *_ in spans)
    headers = data.draw(st.none() | st.just([{"place": place} for place in range(size)]))
    first = data.draw(st.integers(0, size))
    end = data.draw(st.integers(first, size))
    metadata = BatchMetadata("work", spans, headers)
    assert list(metadata.cut(first, end).iter_jobs()) == list(metadata.iter_jobs())[first:end]


def test_a_job_that_says_how_many_cores_it_needs_computes_with_as_many_threads() -> None:
    threadpoolctl = pytest.importorskip("threadpoolctl")
    numpy.ones(1)  # it has loaded its library

    def threads() -> set[str | int]:
        return {
            os.environ.get("OMP_NUM_THREADS", ""),
            *(each["num_threads"] for each in threadpoolctl.threadpool_info()),
        }

    before = threads()
    with Running(ORIGIN, [JobMetadata("work", 1, 1, {"penstock-needs": [0, 3, 0, 0]})]):
        assert current_job().needs == Needs(cores=3)
        assert threads() == {"3", 3}
    assert threads() == before


def test_metadata_is_in_the_order_of_the_jobs() -> None:
    metadata = BatchMetadata("work", [(7, 2, 1, 5, 9000, 0), (3, 1, 2, 6, 8000, 1)], [None, {"a": 1}, None])
    assert list(metadata.iter_jobs()) == [
        JobMetadata("work", 7, 1, None, 5, 9.0),
        JobMetadata("work", 8, 1, {"a": 1}, 5, 9.0),
        JobMetadata("work", 3, 2, None, 6, 8.0, 1),
    ]


def test_a_task_sees_the_job_that_it_runs() -> None:
    headers = {"k": 1, "penstock-key": "a", "penstock-after": [["work", 0, 500], ["other", 7, 1]]}
    with Running(ORIGIN, [JobMetadata("work", 42, 2, headers)]):
        job = current_job()
    assert (job.id, job.queue, job.offset, job.attempt) == ("work/42", "work", 42, 2)
    assert (job.headers, job.key, job.parents) == ({"k": 1}, "a", ("work/0-499", "other/7"))


def test_a_job_without_headers_has_no_parents() -> None:
    with Running(ORIGIN, [JobMetadata("work", 0, 1, None)]):
        assert (current_job().headers, current_job().key, current_job().parents) == ({}, None, ())


def test_wrong_headers_of_older_versions_count_as_missing() -> None:
    with Running(ORIGIN, [JobMetadata("work", 0, 1, {"penstock-after": 1, "penstock-key": b"k"})]):
        assert (current_job().key, current_job().parents) == (None, ())


def test_a_batch_call_runs_several_jobs() -> None:
    with Running(ORIGIN, [JobMetadata("work", 1, 1, None), JobMetadata("work", 2, 1, None)]):
        assert [job.id for job in current_jobs()] == ["work/1", "work/2"]
        with pytest.raises(InvalidArgument, match="current_jobs"):
            current_job()


def test_where_no_job_runs_there_is_none() -> None:
    assert current_jobs() == []
    with pytest.raises(InvalidArgument, match="no job runs here"):
        current_job()


class RecordingReporter:
    """Keeps all reports. The job at place 4 is cancelled."""

    def __init__(self) -> None:
        self.reports: list[Any] = []

    def progress(self, place: int, fraction: float, text: str) -> None:
        self.reports.append((place, fraction, text))

    def log(self, place: int, lines: Any) -> None:
        self.reports.append((place, list(lines)))

    def is_cancelled(self, place: int) -> bool:
        return place == 4


def test_fractions_are_kept_in_bounds_and_lines_are_cut_at_their_ends() -> None:
    reporter = RecordingReporter()
    with Running(ORIGIN, [JobMetadata("work", 9, 1, None)], reporter, 4):
        job = current_job()
        job.progress(1.0000001)
        job.progress(-3, "x" * 600)
        job.log("a\nb", 7)  # type: ignore[arg-type]
        job.log("")
        assert job.cancelled
        for wrong in ("half", None, True, float("nan")):
            with pytest.raises(InvalidArgument):
                job.progress(wrong)  # type: ignore[arg-type]
    assert reporter.reports == [(4, 1.0, ""), (4, 0.0, "x" * 500), (4, ["a", "b", "7"])]


def test_a_log_handler_writes_nothing_where_no_job_runs(capsys: pytest.CaptureFixture[str]) -> None:
    JobLogHandler().handle(logging.makeLogRecord({"msg": "hello"}))
    assert capsys.readouterr() == ("", "")


def test_the_seed_of_a_job_depends_on_its_id_alone() -> None:
    seeds = []
    for offset, attempt in ((1, 1), (1, 2), (2, 1)):
        with Running(ORIGIN, [JobMetadata("work", offset, attempt, None)]):
            seeds.append(current_job().seed)
    assert seeds[0] == seeds[1] != seeds[2]
    assert seeds[0].bit_length() <= 128
