"""After a power cut at any moment, brokers start and have all that they confirmed.

`make drill-powercuts` tries more moments.
"""

import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from faults.conftest import a_folder

from powercut.power_cuts import COMPILER, record_one, record_slow_three, record_three

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(shutil.which(COMPILER) is None, reason="the recorder needs a C compiler"),
]


@pytest.fixture
def folder() -> Iterator[Path]:
    with a_folder() as folder:
        yield folder


def test_a_daemon_starts_after_a_power_cut_with_all_that_it_confirmed(folder: Path) -> None:
    assert [*record_one(folder, seed=1, rounds=60).failures(images=6, seed=1)] == []


@pytest.mark.long
@pytest.mark.parametrize("alone", [False, True], ids=["all nodes", "one node"])
def test_a_cluster_goes_on_after_a_power_cut_with_all_that_it_confirmed(folder: Path, alone: bool) -> None:
    assert [*record_three(folder, seed=1, rounds=60).failures(images=3, seed=1, alone=alone)] == []


@pytest.mark.long
@pytest.mark.parametrize("alone", [False, True], ids=["all nodes", "one node"])
def test_a_power_cut_during_flushes_in_the_background_loses_nothing_confirmed(folder: Path, alone: bool) -> None:
    assert [*record_slow_three(folder, seed=1, rounds=60).failures(images=3, seed=1, alone=alone)] == []


@pytest.mark.long
@pytest.mark.parametrize("what", ["data", "journal", "names"])
def test_a_daemon_that_does_not_sync_is_found_out(folder: Path, what: str) -> None:
    careless = [sys.executable, "-m", "powercut.careless", what]
    assert any(record_one(folder, seed=1, rounds=20, program=careless).failures(images=30, seed=1))
