"""`penstock job list` without a queue."""

from typing import Any

import pytest

from penstock.cli.jobs import search
from penstock.cli.local.private_daemon import PrivateDaemon

pytestmark = pytest.mark.slow


@pytest.fixture
def busy(daemon: PrivateDaemon, here: Any, name: str) -> list[str]:
    """Two queues with jobs; of those of the second one, each is newer than one of the first. The ids, by time."""
    queues = [f"{name}-{part}" for part in "ab"]
    for queue in queues:
        here.ok("queue", "create", queue)
    here.ok("topic", "create", f"{name}-news")
    here.ok("push", f"{name}-news", "no job")
    return [here.ok("job", "submit", queue, "{}", "--ttl", "1h").strip() for _ in range(3) for queue in queues]


def listed(here: Any, *options: str) -> list[str]:
    return [row["id"] for row in here.json("job", "list", *options)]


def test_the_jobs_of_all_queues_are_listed_by_their_time(here: Any, busy: list[str]) -> None:
    found = [id for id in listed(here, "--limit", "1000") if id in busy]
    assert found == busy[::-1]
    assert [id for id in listed(here, "--oldest", "--limit", "1000") if id in busy] == busy
    assert listed(here, "--limit", "4") == busy[:1:-1]


def test_filters_hold_for_all_queues(here: Any, busy: list[str]) -> None:
    here.ok("job", "cancel", busy[0], busy[3])
    cancelled = listed(here, "--status", "cancelled", "--limit", "1000")
    assert [id for id in cancelled if id in busy] == [busy[3], busy[0]]


def test_of_very_many_queues_those_with_the_most_work_are_searched(
    here: Any, busy: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    queue = busy[0].partition("/")[0]
    here.ok("job", "submit", queue, "--array", "1-9")
    monkeypatch.setattr(search, "QUEUES_MAX", 1)
    done = here("job", "list")
    assert {line.partition("/")[0] for line in done.stdout.splitlines()} == {queue}
    assert "these are the jobs of the 1 with the most work" in done.stderr
