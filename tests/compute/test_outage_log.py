"""The log of a pool says when its broker was away."""

import logging
import os
from pathlib import Path

import pytest

from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.compute.pool.outage_log import OutageLog


def lines_for(seconds: str, caplog: pytest.LogCaptureFixture) -> list[str]:
    """`seconds`: a character for each; "x" is one without a broker."""
    outage_log = OutageLog()
    with caplog.at_level(logging.INFO, "penstock"):
        for second, mark in enumerate(seconds):
            outage_log.update("no broker at here" if mark == "x" else "", float(second))
    return [message.partition(":")[0] for message in caplog.messages]


def test_short_outages_are_not_logged_and_do_not_add_up(caplog):
    assert lines_for("..x..xx.xx.x.", caplog) == []


def test_each_long_outage_has_two_lines(caplog):
    assert lines_for("." + "x" * 90 + "...xxx.", caplog) == [
        "no broker at here", "the broker is back after 1m30s", "no broker at here", "the broker is back after 3s",
    ]  # fmt: skip


@pytest.mark.long
@pytest.mark.slow
def test_a_pool_names_the_daemon_that_it_misses(spawn, eventually, tmp_path: Path):
    with PrivateDaemon(listen=f"ipc://@penstock-outage-{os.getpid()}") as lone:
        pool = spawn(endpoint=lone.endpoint, mpi=False, ranks=1)
        pool.wait_ready()
        lone.kill()
        eventually(lambda: f"no broker at {lone.endpoint}: " in (tmp_path / "pool.log").read_text(), "the warning")
        lone.start()
        eventually(lambda: "the broker is back after" in (tmp_path / "pool.log").read_text(), "the end of the outage")
        pool.stop()
