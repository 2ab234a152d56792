"""The squares of the page of an array, without a browser."""

from penstock.client.jobs.summaries import Neighbours, Part
from penstock.web.console.squares import draw_by_duration, draw_by_status, draw_by_worst


def test_neighbours_are_one_line_and_go_on_in_the_next_row() -> None:
    found = draw_by_status(
        [Neighbours(0, 20, "done", None), Neighbours(20, 12, "dead", None), Neighbours(32, 3, "done", 5)]
    )
    assert (found.columns, found.rows) == (25, 2)
    assert [(mark.shape, mark.count, str(mark.path)) for mark in found.marks] == [
        ("dead", 12, "M20 0.5h5M0 1.5h7"),
        ("done", 23, "M0 0.5h20M7 1.5h3"),
    ]


def test_the_longest_jobs_stand_out() -> None:
    jobs = [Neighbours(0, 90, "done", 1_000), Neighbours(90, 9, "done", 1_100), Neighbours(99, 1, "done", 100_000)]
    marks = draw_by_duration([*jobs, Neighbours(100, 5, "queued", None)]).marks
    assert [(mark.shape, mark.label, mark.count) for mark in marks] == [
        ("level3", "up to 1.4 s", 99),
        ("level5", "longer", 1),
        ("none", "no duration", 5),
    ]
    assert [mark.label for mark in draw_by_duration(jobs[:1]).marks] == ["up to 1.4 s"]
    assert [mark.shape for mark in draw_by_duration([Neighbours(0, 5, "queued", None)]).marks] == ["none"]


def test_a_square_for_several_looks_like_the_worst() -> None:
    found = draw_by_worst([Part(0, 1024, {"done": 1023, "dead": 1}), Part(1024, 1024, {"done": 1024})])
    assert [(mark.shape, mark.count, str(mark.path)) for mark in found.marks] == [
        ("dead", 1, "M0 0.5h1"),
        ("done", 2047, "M1 0.5h1"),
    ]
