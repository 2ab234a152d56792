"""How long commits take, and what the log says about slow ones."""

import logging

import pytest
from kit.world import Client, World

from penstock.broker.node.turn_context import Counters
from penstock.broker.state.job_figures import BOUNDS_S
from penstock.broker.storage import commit_stats
from penstock.broker.storage.commit_stats import SLOW_MS, WARN_INTERVAL_S, CommitStats


class Transaction:
    """Its commit takes `ms` on the clock that the test turns."""

    commits = 0

    def __init__(self, clock: pytest.MonkeyPatch) -> None:
        self.now_s, self.ms = 1000.0, 1.0
        clock.setattr(commit_stats.time, "perf_counter", lambda: self.now_s)

    def commit(self) -> None:
        self.commits += 1
        self.now_s += self.ms / 1000


def test_commits_are_made_once_and_counted_with_the_longest_and_the_slow_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    counters, txn = Counters(), Transaction(monkeypatch)
    stats = CommitStats(counters)
    for txn.ms in (1.0, SLOW_MS + 50.0, 3.0, SLOW_MS + 10.0):
        stats.commit(txn)
    assert txn.commits == counters.commits == 4
    assert (counters.slow_commits, counters.commit_max_ms) == (2, SLOW_MS + 50.0)
    counts = counters.commit_times.counts
    assert {BOUNDS_S[at]: count for at, count in counts.items()} == {0.001: 1, 0.00313: 1, 0.271: 1, 0.319: 1}
    assert counters.commit_times.sum_ms == pytest.approx(2 * SLOW_MS + 64)


def test_the_log_warns_of_a_slow_disk_once_a_minute(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    txn = Transaction(monkeypatch)
    stats = CommitStats(Counters())
    with caplog.at_level(logging.WARNING, logger="penstock.store"):
        for txn.ms, pause_s in (
            (SLOW_MS * 2.0, WARN_INTERVAL_S / 2),
            (SLOW_MS * 2.0, WARN_INTERVAL_S / 2),
            (SLOW_MS * 3.0, 0.0),
        ):
            stats.commit(txn)
            txn.now_s += pause_s
    assert [record.getMessage() for record in caplog.records] == [
        "slow disk: a commit took 500 ms, and all clients waited for it; 1 so far took longer than 250 ms",
        "slow disk: a commit took 750 ms, and all clients waited for it; 3 so far took longer than 250 ms",
    ]


def test_the_status_shows_a_slow_disk_for_a_minute(monkeypatch: pytest.MonkeyPatch) -> None:
    world, txn = World(), Transaction(monkeypatch)
    client, stats, txn.ms = Client(world, "user"), CommitStats(world.node.counters), 700.0
    now_ms = client.do("status").ok["now_ms"]
    monkeypatch.setattr(commit_stats.time, "time", lambda: now_ms / 1000)
    for expected in None, None, 700:
        stats.commit(txn)
        assert client.do("status").ok.get("slow_disk_ms") == expected
    world.advance(61_000)
    assert "slow_disk_ms" not in Client(world, "later").do("status").ok
