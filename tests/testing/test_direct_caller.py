"""How tasks are called: which jobs fail when a call of a batch task raises, and how many calls it takes to find out."""

import asyncio
from collections.abc import Callable, Collection, Iterator
from math import log2
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kit.calling import plain_calling

from penstock.compute.protocol.frames import Frame, Jobs, unpack_results
from penstock.compute.tasks.current_job import current_jobs
from penstock.compute.tasks.job_metadata import BatchMetadata
from penstock.compute.tasks.task import Task
from penstock.protocol.values import pack, unpack
from penstock.testing.direct_caller import DirectCaller


class Caller(DirectCaller):
    """Runs jobs here. `results` and `errors` are keyed by the number of the job."""

    def __init__(self, function: Callable[..., Any], batch: bool = True) -> None:
        super().__init__({"work": Task(function, name="work", batch=batch)}, plain_calling(), None)
        self.results: dict[int, Any] = {}
        self.errors: dict[int, Any] = {}
        self.marks: list[range] = []
        self.flags: set[int] = set()

    def run_jobs(self, count: int) -> None:
        jobs = Jobs("work", [pack({"n": n}) for n in range(count)], BatchMetadata("work", [(0, count, 1, 1, 0, 0)]))
        for frame in self.call(jobs, None):
            assert frame.first == len(self.results) + len(self.errors), "results come in the order of the jobs"
            results, faults, _ = unpack_results(frame.payload)
            self.results |= {place: unpack(each) for place, each in enumerate(results, frame.first) if each is not None}
            self.errors |= {fault.job_index: unpack(fault.error) for fault in faults}
        assert sorted([*self.results, *self.errors]) == [*range(count)]

    def may_begin(self, frame: Frame, first: int, size: int) -> bool:
        self.marks.append(range(first, first + size))
        return True

    def is_cancelled(self, batch: int, place: int) -> bool:
        return place in self.flags


@pytest.fixture
def callers() -> Iterator[Callable[..., Caller]]:
    made: list[Caller] = []

    def make(*args: Any, **kwargs: Any) -> Caller:
        made.append(Caller(*args, **kwargs))
        return made[-1]

    yield make
    for caller in made:
        caller.calling.hooks.close()


def failing(culprits: Collection[int], calls: list[list[int]]) -> Callable[..., Any]:
    """A batch task that raises if one of these jobs is among its jobs."""

    def work(jobs: list[dict[str, Any]]) -> list[int]:
        numbers = [job["n"] for job in jobs]
        assert [job.offset for job in current_jobs()] == numbers
        calls.append(numbers)
        if wrong := [n for n in numbers if n in culprits]:
            raise ValueError(f"{wrong} in a call of {len(numbers)}")
        return [n * n for n in numbers]

    return work


def calls_for(culprits: Collection[int], count: int) -> int:
    """How many calls find these culprits. Checks the outcome of each job."""
    calls: list[list[int]] = []
    caller = Caller(failing(culprits, calls))
    caller.run_jobs(count)
    assert caller.results == {n: n * n for n in range(count) if n not in culprits}
    assert {n: error["message"] for n, error in caller.errors.items()} == {n: f"[{n}] in a call of 1" for n in culprits}
    assert [[*mark] for mark in caller.marks] == calls
    return len(calls)


@pytest.mark.long
@pytest.mark.slow
@given(st.integers(1, 300).flatmap(lambda count: st.tuples(st.just(count), st.sets(st.integers(0, count - 1)))))
def test_exactly_the_culprits_of_a_batch_fail_and_the_search_has_its_limits(drawn: tuple[int, set[int]]) -> None:
    count, culprits = drawn
    calls = calls_for(culprits, count)
    assert calls <= 1 + len(culprits) * (2 * log2(count) + 2)
    assert calls <= 1.7 * count + 2 * log2(count) + 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("culprits", "most"),
    [((), 1), ((0,), 21), ((500,), 13), ((1023,), 12), ((300, 301, 302), 23), (range(1024), 1034), (range(512), 533)],
)
def test_few_culprits_take_few_calls_and_many_no_more_than_one_for_each(culprits: Collection[int], most: int) -> None:
    assert calls_for(culprits, 1024) <= most


def test_one_line_names_the_task_the_culprits_and_the_size_of_the_call(capsys: pytest.CaptureFixture[str]) -> None:
    calls_for({77}, 200)
    calls_for(range(5), 8)
    calls_for({0}, 1)  # it was alone: its error says everything
    assert capsys.readouterr().err.splitlines() == [
        "rank 0: batch task 'work' raised in a call of 200 jobs because of work/77",
        "rank 0: batch task 'work' raised in a call of 8 jobs because of work/0, work/1, work/2 and 2 more",
    ]


@pytest.mark.slow
def test_a_batch_that_is_too_large_succeeds_in_parts(callers: Callable[..., Caller]) -> None:
    def work(jobs: list[dict[str, Any]]) -> list[int]:
        if len(jobs) > 100:
            raise MemoryError
        return [job["n"] for job in jobs]

    caller = callers(work)
    caller.run_jobs(1000)
    assert caller.errors == {}
    assert len(caller.marks) < 100


def test_jobs_that_are_cancelled_during_the_search_do_not_run(callers: Callable[..., Caller]) -> None:
    calls: list[list[int]] = []
    work = failing({3}, calls)

    def cancels(jobs: list[dict[str, Any]]) -> list[int]:
        if len(jobs) == 1 and jobs[0]["n"] == 3:
            caller.flags.add(7)
        answers: list[int] = work(jobs)
        return answers

    caller = callers(cancels)
    caller.run_jobs(8)
    assert {n: error["type"] for n, error in caller.errors.items()} == {3: "ValueError", 7: "JobCancelled"}
    assert [7] not in calls


def test_coroutines_share_one_event_loop_and_may_even_exit(callers: Callable[..., Caller]) -> None:
    loops = []

    async def work(n: int) -> int:
        loops.append(asyncio.get_running_loop())
        await asyncio.sleep(0)
        if n == 1:
            raise SystemExit(4)
        return n

    caller = callers(work, batch=False)
    caller.run_jobs(3)
    assert caller.results == {0: 0, 2: 2}
    assert caller.errors[1]["type"] == "SystemExit"
    assert len(set(loops)) == 1
