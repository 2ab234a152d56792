"""The statistics and the timeline of a study, from run records that the tests make up."""

import pytest

import penstock
from penstock.client.stats import report, timeline
from penstock.client.stats.reading import Attempt, Part, Period
from penstock.client.stats.summary import Summary
from penstock.client.stats.time_left import estimate_time_left
from penstock.protocol.runs import ALONE, Run, slice_runs
from penstock.testing import Broker
from penstock.web.study_html import study_file

OWNER = "pool </script> on n1:7, code 1"
GIB = 1 << 30


def study_of(seconds: list[int]) -> tuple[Summary, timeline.Timeline]:
    """Run jobs on two ranks, from second 1,000 on. Each asks for 16 GiB and uses 2."""
    study, bars, free_s = Summary("study", [(0, len(seconds))]), timeline.Timeline(), [1_000, 1_000]
    for offset, took_s in enumerate(seconds):
        rank = free_s.index(min(free_s))
        run = Run(offset, 1, free_s[rank] * 10**6, took_s * 10**6, ALONE, None, took_s * 10**6, 2 * GIB, (rank,), 4)
        free_s[rank] += took_s
        attempt = Attempt(1, OWNER, "done", run._replace(asked_bytes=16 * GIB))
        part = Part(offset, 1, "done", 1_000_000, 1000 * free_s[rank], "", None, None, [attempt])
        study.add(part)
        bars.add(part)
    study.set_periods([Period(OWNER, "lab", "n1", ["study"], 2, 0, 0, "")])
    return study, bars


def test_idle_time_is_counted_and_explained() -> None:
    study, bars = study_of([1] * 40 + [80])
    assert (study.elapsed_s, study.busy, study.seconds.percentile(95), study.seconds.maximum) == (100, 0.6, 1, 80)
    tail, memory, cores = report.advice_of(study)
    assert "idle during the last 80 s" in tail
    assert "study/40" in tail
    assert memory.startswith("Jobs asked for 16 GiB of memory, and 95 % used at most 2 GiB. With --memory 2.5GiB")
    assert cores == "Jobs asked for 4 cores, and used 1.0 on average."
    assert study_file(study, bars.data(study)).count("</script>") == 2, "the name of the pool stays text"


@pytest.mark.slow
def test_a_timeline_of_very_many_jobs_has_a_bounded_number_of_bars(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(timeline, "BARS_MAX", 50)
    study, bars = study_of([1] * 1_000 + [900])
    flat = (bars.data(study) or {})["bars"]
    assert len(flat) <= 9 * 50
    assert sum(flat[7::9]) == 1_001
    assert (1_000, 1_000) in zip(flat[5::9], flat[6::9], strict=True), "the long job keeps its own bar"


@pytest.mark.parametrize(
    ("running", "is_last", "left_s"),
    [([(20, 0.5)], True, 20), ([(1, None)], False, 5), ([(9, None)], False, None), ([(1, None)], True, None)],
)
def test_the_time_left_respects_the_running_jobs(running: list, is_last: bool, left_s: float | None) -> None:
    assert estimate_time_left(5, running, is_last) == left_s


def test_a_record_of_tiny_jobs_is_divided_evenly() -> None:
    assert slice_runs([Run(10, 4, 1_000, 400), Run(14, 1, 1_400, 9)], 12, 20) == (
        Run(12, 2, 1_200, 200),
        Run(14, 1, 1_400, 9),
    )


def test_finished_jobs_are_found_by_numbers_and_a_cancelled_child_names_its_parent() -> None:
    with Broker() as broker, penstock.connect(broker.endpoints) as client:
        client.create_queue("study", max_failures=1)
        jobs = client.submit_many("study", [{"n": 49}, {"n": 1}, {"n": 0.25}])
        child = client.submit("study", {"title": "harbour"}, after=jobs)
        assert jobs[2].describe().dependents == (child.id,)
        with client.consumer("study") as consumer:
            first, second, third = (consumer.receive(10) for _ in jobs)
            first.complete(None)
            second.complete(None)
            third.nack(error="bad").wait()
        for text, found in {"1": ["study/1"], "49": ["study/0"], "0.25": ["study/2"], "harb": [child.id]}.items():
            assert [job.id for job in client.search_jobs("study", text=text).jobs] == found
        details = child.describe()
        assert details.reason == "a job that it waited for has failed: study/2 is dead"
        assert (details.parents, details.arguments) == (("study/0-2",), {"title": "harbour"})


def test_the_wait_before_a_retry_is_not_idle_time() -> None:
    study, _ = study_of([1] * 40 + [80])
    run = Run(41, 1, 9_000 * 10**6, 10**6, ALONE, ranks=(0,))
    study.add(Part(41, 1, "done", 9_000_000, 9_001_000, "", None, None, [Attempt(1, OWNER, "done", run)], 1))
    assert study.busy == pytest.approx(121 / 202)
    pause, tail, *_ = report.advice_of(study)
    assert "2.2 h between the end of the jobs and their retries" in pause
    assert "idle during the last 80 s" in tail
