"""The cases of `penstock bench` about many, with a few."""

from typing import Any

import pytest

from penstock.cli.bench import scale_cases, study_case, table_cases
from penstock.cli.bench.cases import Setting
from penstock.cli.common.exit_codes import Refused
from penstock.client import connect

pytestmark = pytest.mark.slow


@pytest.fixture
def setting(daemon: Any, name: str, monkeypatch: pytest.MonkeyPatch) -> Any:
    for constant, value in {
        "QUEUES": 20,
        "IDLE_QUEUES": (5, 20),
        "REQUESTED_AT_ONCE": 10,
        "GROUPS": 5,
        "KINDS": 3,
        "KINDS_BATCH": 300,
        "KINDS_BATCHES": 2,
        "DEMAND_QUERIES": 2,
        "PARKED": 30,
        "SESSIONS": 3,
        "RUNS": 1,
    }.items():
        monkeypatch.setattr(scale_cases, constant, value)
    with connect(daemon.endpoint) as client:
        yield Setting(client, [daemon.endpoint], 1, 100, "fsync", name, 2_000, 0.2, daemon)


@pytest.mark.long
@pytest.mark.parametrize(("case", "made"), [("queues", 20), ("groups", 5)])
def test_publishing_to_one_of_many_is_measured_against_a_lone_one(setting: Setting, case: str, made: int) -> None:
    row = scale_cases.SCALE_CASES[case](setting)
    assert row["made"] == made
    assert min(row["create_rate"], row["rate"], row["lone_rate"], row["ratio"]) > 0
    assert set(scale_cases.COLUMNS[case]) <= set(row)


@pytest.mark.long
def test_every_message_reaches_one_of_the_parked_consumers(setting: Setting) -> None:
    row = scale_cases.measure_parked(setting)
    assert row["clients"] == 30
    assert row["p50_ms"] > 0


@pytest.mark.long
def test_restarts_are_measured_with_few_and_with_many_queues(setting: Setting) -> None:
    row = scale_cases.measure_restarts(setting)
    assert (row["few_made"], row["made"]) == (5, 20)
    assert min(row["few_restart_s"], row["restart_s"], row["rss_anon_mb"]) > 0
    assert set(scale_cases.COLUMNS["restarts"]) <= set(row)


def test_the_figures_of_all_queues_cost_processor_time(setting: Setting) -> None:
    row = scale_cases.measure_overview(setting)
    assert row["made"] == 20
    assert all(row[column] > 0 for column in scale_cases.COLUMNS["overview"])


@pytest.mark.long
def test_the_demand_of_many_jobs_costs_processor_time(setting: Setting) -> None:
    row = scale_cases.measure_demand(setting)
    assert row["made"] == 600
    assert min(row["first_cpu_ms"], row["cpu_ms"]) > 0


@pytest.mark.long
def test_a_table_is_loaded_and_changed_while_others_publish(setting: Setting, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table_cases, "ROUNDS", 1)
    monkeypatch.setattr(table_cases, "COMMITS", 2)
    row = table_cases.measure_tables(setting)
    assert row["rows"] == 2_000
    assert row["rss_growth_mb"] < 50, "rows belong on the disk, not in memory"
    assert all(row[column] > 0 for column in ("rate", *table_cases.COLUMNS["tables"]) if column != "rss_growth_mb")


@pytest.mark.long
def test_a_study_is_measured_from_its_first_job_to_its_table(setting: Setting) -> None:
    row = study_case.measure_study(setting)
    assert (row["jobs"], row["failed"]) == (2_000, 2)
    assert set(study_case.COLUMNS["study"]) <= set(row)
    assert 0 < row["read_daemon_ms"] < 5


def test_memory_is_measured_of_a_daemon_of_ones_own(setting: Setting) -> None:
    named = Setting(setting.client, setting.endpoints, 1, 100, "fsync", f"{setting.prefix}-named")
    with pytest.raises(Refused, match="--endpoint"):
        scale_cases.measure_queues(named)
