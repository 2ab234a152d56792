"""The thread that leases jobs: it asks for no more than it may, and again only when it is told to."""

import select
from collections.abc import Sequence
from typing import Any

from penstock.compute.pool.prefetch import WAIT_S, JobPrefetcher


class FakeSource:
    """Has these batches, then none."""

    def __init__(self, *batches: list[int]) -> None:
        self.batches = list(batches)
        self.asked: list[tuple[int, float]] = []

    def interrupt(self):
        """`take` never waits."""

    def take(self, count: int, timeout_s: float) -> Sequence[Any]:
        self.asked.append((count, timeout_s))
        return self.batches.pop(0) if self.batches else []


def test_after_a_request_without_jobs_it_waits_to_be_told_how_many_are_needed_now() -> None:
    source = FakeSource([1, 2, 3])
    prefetcher = JobPrefetcher(source)  # type: ignore[arg-type]
    found: list[Sequence[Any]] = []

    def await_empty() -> None:
        while not found or found[-1]:
            select.select([prefetcher.wakeup_socket], [], [], 30)
            found.extend(prefetcher.take_batches())

    prefetcher.allow(100)
    await_empty()
    assert found == [[1, 2, 3], []]
    found.clear()
    prefetcher.allow(4)
    await_empty()
    prefetcher.stop()
    prefetcher.join()
    prefetcher.close()
    assert source.asked == [(100, WAIT_S[0]), (97, WAIT_S[0]), (1, 2 * WAIT_S[0])]


def test_after_a_lease_of_a_single_job_it_waits_to_be_told_as_well() -> None:
    source = FakeSource([1], [2])
    prefetcher = JobPrefetcher(source)  # type: ignore[arg-type]
    for limit, batch in ((100, [1]), (5, [2])):
        prefetcher.allow(limit)
        select.select([prefetcher.wakeup_socket], [], [], 30)
        assert prefetcher.take_batches() == [batch]
    prefetcher.stop()
    prefetcher.join()
    prefetcher.close()
    assert [count for count, _ in source.asked] == [100, 4]


def test_an_unexpected_error_is_reported_to_the_pool():
    source = FakeSource()
    source.take = lambda count, timeout_s: 1 / 0
    prefetcher = JobPrefetcher(source)
    prefetcher.allow(1)
    assert select.select([prefetcher.wakeup_socket], [], [], 30)[0]
    prefetcher.join()
    prefetcher.close()
    assert "ZeroDivisionError" in str(prefetcher.error)
