"""kill -9 of the broker, again and again, at any moment, while everybody works: nothing is lost, nothing done twice.

PENSTOCK_ROUNDS kills (default 2; `make drill-soak`: 50) with the dice of PENSTOCK_SEED.
"""

import time
from pathlib import Path

import pytest

from faults.workers import PROGRESS_MAX, ROUNDS, Workers, daemon_at, end, make_queues, progress
from penstock.cli.local.private_daemon import PrivateDaemon

pytestmark = pytest.mark.slow


SHORT_LEASE_S = 2.0  # what a killed client held comes back soon
STARTING_MAX_S = 0.5  # a kill may hit the start, too

LONG = pytest.mark.long
LIMITS = {
    "few checkpoints": "",
    "a checkpoint every 50 entries": "[limits]\ncheckpoint_entries = 50\n",
}


MIXED = (
    ("produce", "p1"),
    ("produce", "p2"),
    ("submit", "s1"),
    ("consume", "c1"),
    ("consume", "c2"),
    ("complete", "w1"),
)


@pytest.mark.long
@pytest.mark.parametrize("limits", ["few checkpoints", pytest.param("a checkpoint every 50 entries", marks=LONG)])
def test_nothing_is_lost_and_nothing_done_twice_however_often_the_daemon_is_killed(short: Path, limits: str) -> None:
    with daemon_at(short, LIMITS[limits]) as daemon, Workers(daemon) as workers:
        make_queues(daemon.endpoint)
        for role, name in MIXED:
            workers.start(role, name)
        for _ in range(ROUNDS):
            progress(workers, workers.random.randrange(1, PROGRESS_MAX))
            _kill_the_daemon(workers)
        end(workers, limits)


def test_nor_in_the_groups_of_a_topic(short: Path) -> None:
    with daemon_at(short, LIMITS["a checkpoint every 50 entries"]) as daemon, Workers(daemon) as workers:
        make_queues(daemon.endpoint)
        for role, name in (("publish", "p1"), ("publish", "p2"), ("follow", "g1"), ("follow", "g2")):
            workers.start(role, name)
        for _ in range(ROUNDS):
            progress(workers, workers.random.randrange(1, PROGRESS_MAX))
            _kill_the_daemon(workers)
        end(workers, "a topic")


@pytest.mark.long
def test_nor_when_clients_are_killed_with_it(short: Path) -> None:
    with daemon_at(short) as daemon, Workers(daemon) as workers:
        make_queues(daemon.endpoint)
        for role, name in MIXED:
            workers.start(role, name, lease_s=SHORT_LEASE_S)
        for number in range(ROUNDS):
            progress(workers, workers.random.randrange(1, PROGRESS_MAX))
            role, name = workers.random.choice(workers.members())
            workers.kill(name)
            if workers.random.random() < 0.5:
                _kill_the_daemon(workers)
            workers.start(role, f"{name[0]}{10 + number}", lease_s=SHORT_LEASE_S)
        end(workers, "clients, too")


def _kill_the_daemon(workers: Workers[PrivateDaemon]) -> None:
    """And start it again. Some are killed once more at the start; others end cleanly, amid all the work."""
    dice = workers.random.random()
    if dice < 0.2:
        assert workers.daemon.stop() == 0, workers.daemon.log.read_text()
    else:
        workers.daemon.kill()
    if dice > 0.8:
        _kill_at_its_start(workers.daemon, workers.random.uniform(0, STARTING_MAX_S))
    workers.daemon.start()


def _kill_at_its_start(daemon: PrivateDaemon, after_s: float) -> None:
    """Start it and kill it while it recovers, or shortly after."""
    daemon.launch()
    time.sleep(after_s)
    daemon.kill()
