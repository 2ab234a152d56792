"""Full garbage collections run in quiet moments, seldom, and sooner or later in any case."""

import gc

from penstock.broker.daemon.gc_schedule import DUE_MS, FORCED_MS, QUIET_MS, TRIM_MS, GcSchedule


class Collections:
    """Counts them."""

    def __init__(self) -> None:
        self.count = 0

    def __call__(self) -> None:
        self.count += 1


def test_while_requests_come_there_is_no_collection_before_the_long_time_is_over() -> None:
    collections = Collections()
    schedule = GcSchedule(0, collections)
    for now_ms in range(0, FORCED_MS, QUIET_MS // 2):
        schedule.run_if_due(now_ms, has_requests=True)
    assert collections.count == 0
    schedule.run_if_due(FORCED_MS, has_requests=True)
    assert collections.count == 1


def test_a_due_collection_runs_once_in_a_quiet_moment() -> None:
    collections = Collections()
    schedule = GcSchedule(0, collections)
    schedule.run_if_due(DUE_MS - 1, has_requests=False)
    assert collections.count == 0
    schedule.run_if_due(DUE_MS, has_requests=False)
    schedule.run_if_due(DUE_MS + QUIET_MS, has_requests=False)
    assert collections.count == 1


def test_a_moment_is_quiet_only_some_time_after_the_last_request() -> None:
    collections = Collections()
    schedule = GcSchedule(0, collections)
    schedule.run_if_due(DUE_MS, has_requests=True)
    schedule.run_if_due(DUE_MS + QUIET_MS - 1, has_requests=False)
    assert collections.count == 0
    schedule.run_if_due(DUE_MS + QUIET_MS, has_requests=False)
    assert collections.count == 1


def test_freed_memory_is_returned_once_after_each_busy_time_but_not_too_often() -> None:
    returned = Collections()
    schedule = GcSchedule(0, Collections(), returned)
    for now_ms, received, count in (
        (TRIM_MS, False, 0), (TRIM_MS + 1, True, 0), (TRIM_MS + QUIET_MS, False, 0), (TRIM_MS + QUIET_MS + 1, False, 1),
        (3 * TRIM_MS, False, 1), (3 * TRIM_MS, True, 1), (4 * TRIM_MS, False, 2), (4 * TRIM_MS + 1, True, 2),
        (4 * TRIM_MS + 2 * QUIET_MS, False, 2), (5 * TRIM_MS, False, 3),
    ):  # fmt: skip
        schedule.run_if_due(now_ms, received)
        assert returned.count == count, now_ms


def test_the_process_has_its_settings_back_at_the_end() -> None:
    before, frozen = gc.get_threshold(), gc.get_freeze_count()
    with GcSchedule(0, Collections()):
        assert gc.get_threshold()[:2] == before[:2]
        assert gc.get_threshold()[2] > 1_000_000
        assert gc.get_freeze_count() > frozen
    assert (gc.get_threshold(), gc.get_freeze_count()) == (before, 0)
