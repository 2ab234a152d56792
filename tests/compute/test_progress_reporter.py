"""Reports of running jobs: gathered in each process, and sent through real MPI from each kind of task."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from penstock.compute.protocol.cancel_flags import CancelFlags
from penstock.compute.protocol.frames import Frame, unpack_reports
from penstock.compute.rank.progress_reporter import ReportSender

pytestmark = pytest.mark.slow

Start = Callable[..., Any]
REPORTING: dict[str, Any] = {"queue": "reports", "tasks": "reporting_tasks"}


@pytest.fixture
def frames() -> list[Frame]:
    return []


@pytest.fixture
def sender(tmp_path: Path, frames: list[Frame]) -> ReportSender:
    return ReportSender(frames.append, CancelFlags.create(tmp_path / "cancels"))


class TestThroughRanks:
    pytestmark = pytest.mark.mpi

    @pytest.mark.long
    def test_the_reports_of_each_job_are_gathered_and_arrive_before_its_result(self, start: Start) -> None:
        jobs = [("count", {"steps": 500})]
        jobs += [("count_together", {"n": n}) for n in range(10)]  # in calls for several jobs
        jobs += [("report_together", {})] * 3  # on both ranks, of which the first reports
        jobs += [("square", {"n": n}) for n in range(100)]  # report nothing
        run = start(jobs, **REPORTING).finish()
        reports = run.source.reports[0]
        assert reports[-1].progress == (1.0, "step 500")
        assert [line for report in reports for line in report.lines] == [f"line {step}" for step in range(1, 501)]
        assert len(reports) < 50
        assert run.outcomes[0] == ("done", 500)
        assert {n: run.source.reports[1 + n][-1].progress for n in range(10)} == {n: (n / 10, "") for n in range(10)}
        for number in range(11, 14):
            reports = run.source.reports[number]
            assert [report.progress for report in reports if report.progress] == [(0.5, "rank 0")]
            assert [line for report in reports for line in report.lines] == ["rank 0"]
            assert run.outcomes[number] == ("done", 2)
        assert max(run.source.reports) == 13

    def test_gathered_reports_are_sent_while_the_job_runs(self, start: Start, tmp_path: Path) -> None:
        run = start([("report_and_hold", {"release": str(tmp_path / "release")})], **REPORTING)
        run.until(lambda: [report for report in run.source.reports.get(0, []) if report.lines], "the last report")
        assert run.source.reports[0][-1].progress == (0.4, "late")
        assert run.source.reports[0][-1].lines == ["from logging"]
        assert run.outcomes == {}
        (tmp_path / "release").touch()
        run.finish()

    @pytest.mark.long
    def test_the_reporting_rank_need_not_be_rank_0_of_the_world(self, start: Start) -> None:
        run = start([("report_in_pair", {"steps": 300})], ranks=3, queue="pair", tasks="reporting_tasks").finish()
        assert run.source.reports[0][-1].progress == (1.0, "rank 0")
        assert len(run.source.reports[0]) < 50


def test_the_first_report_is_sent_at_once_and_later_ones_are_gathered(
    sender: ReportSender, frames: list[Frame]
) -> None:
    for step in range(100):
        sender.add(7, 3, (step / 100, ""), [f"line {step}"])
    assert [(place, report.progress) for place, report in unpack_reports(frames[0].payload)] == [(3, (0.0, ""))]
    assert len(frames) < 50
    sender.flush()
    assert frames[-1].batch == 7
    assert [(place, report.progress) for place, report in unpack_reports(frames[-1].payload)] == [(3, (0.99, ""))]
    assert [line for frame in frames for _, report in unpack_reports(frame.payload) for line in report.lines] == [
        f"line {step}" for step in range(100)
    ]
    count = len(frames)
    sender.flush()
    assert len(frames) == count
