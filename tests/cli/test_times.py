"""Durations and times that a user types, where a misread one would do harm."""

import time
import tomllib
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

import penstock
from penstock.cli.common.options import duration
from penstock.testing import Broker

pytestmark = pytest.mark.slow


@pytest.fixture
def broker() -> Iterator[Broker]:
    """Its queue `work` has a job that is three hours old, and a new one."""
    with Broker(start=datetime.now(UTC) - timedelta(hours=3)) as broker:
        client = broker.connect()
        client.create_queue("work")
        client.submit("work", {"x": 1})
        broker.advance("3h")
        client.submit("work", {"x": 2})
        yield broker


@pytest.fixture
def typed(here: Any, broker: Broker) -> Any:
    return replace(here, endpoint=broker.endpoints[0])


def unfinished(broker: Broker) -> int:
    with penstock.connect(broker.endpoints[0]) as client:
        return client.describe("work").unfinished


@pytest.mark.parametrize("written", ["2 h", "2 hours ago", "1h 60 min"])
def test_a_bulk_command_changes_what_is_older_and_says_which_time_it_took(typed: Any, written: str) -> None:
    (row,) = typed.json("job", "cancel", "work", "--until", written)
    assert time.time() - row.pop("until_ms") / 1000 == pytest.approx(7200, abs=60)
    assert row == {"queue": "work", "cancelled": 1}


def test_an_unclear_time_changes_nothing(typed: Any, broker: Broker) -> None:
    for written in ("2 parsecs", "5M", "1830", "20301231", "tomorrow", "12:99"):
        for verb in ("cancel", "forget", "retry"):
            done = typed("job", verb, "work", "--until", written)
            assert (done.returncode, "for example 2030-01-31T10:00" in done.stderr) == (2, True), (verb, written)
    assert unfinished(broker) == 2


def test_no_message_leaves_early_since_its_time_was_misread(typed: Any, broker: Broker) -> None:
    for written in ("1830", "18.30", "20301231", "10m"):
        done = typed("push", "work", "x", "--at", written)
        assert (done.returncode, f"{written!r} is not a time: " in done.stderr) == (2, True), written
    assert unfinished(broker) == 2


@pytest.mark.parametrize("written", ["5400", "5400.0", "01:30:00", '"1 h 30 min"', '"PT1H30M"'])
def test_a_duration_in_a_file(written: str) -> None:
    assert duration(tomllib.loads(f"time = {written}")["time"]) == 5400
