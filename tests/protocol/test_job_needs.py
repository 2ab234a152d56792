"""Kinds of jobs: their texts, how time limits are rounded, and what fits."""

import pytest

from penstock.common.errors import InvalidArgument
from penstock.protocol.job_needs import JobKind, Needs, Room, kind_of, pack_needs, rounded_down, rounded_ms, text_of

MINUTE_MS = 60_000


@pytest.mark.parametrize("task", [None, "", "render", "=render", "a\x1fb", "=a\x1f1,2,3,4,5"])
@pytest.mark.parametrize("needs", [Needs(), Needs(cores=8), Needs(16, 4, 1, 2**40)])
@pytest.mark.parametrize("time_ms", [0, MINUTE_MS])
def test_a_kind_is_what_its_text_says(task: str | None, needs: Needs, time_ms: int) -> None:
    kind = JobKind(task, needs, time_ms)
    assert kind_of(kind.text) == kind


def test_a_job_that_says_nothing_has_the_name_of_its_task_as_kind() -> None:
    assert (text_of("render", (), None), text_of(None, (), None)) == ("render", None)


@pytest.mark.parametrize(
    ("minutes", "up", "down"),
    [(0.5, 1, 0), (5, 5, 5), (11, 15, 10), (55, 55, 55), (91, 105, 90), (241, 300, 240), (1441, 2880, 1440)],
)
def test_time_limits_are_rounded_up_and_the_time_of_a_pool_down(minutes: float, up: int, down: int) -> None:
    time_ms = round(minutes * MINUTE_MS)
    assert rounded_ms(time_ms) == up * MINUTE_MS
    assert rounded_down(Room(time_ms=time_ms)) == Room(time_ms=down * MINUTE_MS)


def test_a_job_fits_if_no_need_is_larger_than_the_room() -> None:
    kind = JobKind("render", Needs(ranks=4, cores=2), 60 * MINUTE_MS)
    assert kind.fits(Room())
    assert kind.fits(Room(4, 2, 0, 0, 60 * MINUTE_MS))
    assert not kind.fits(Room(ranks=3))
    assert not kind.fits(Room(time_ms=55 * MINUTE_MS))
    assert JobKind("render").fits(Room(0, 0, 0, 0, 0)), "it says nothing"


def test_needs_are_given_as_options() -> None:
    assert pack_needs({"cores": 8, "memory": "4GiB", "priority": 1}) == [0, 8, 0, 4 << 30]
    assert pack_needs({"gpus": 0, "memory": None}) is None
    for name, value in (("cores", -1), ("cores", 1.5), ("ranks", "4"), ("gpus", True), ("memory", "much")):
        with pytest.raises(InvalidArgument, match=f"{name} is "):
            pack_needs({name: value})
