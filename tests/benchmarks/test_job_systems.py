"""make bench-peers: the table of job systems, its ratios and its checks of results."""

import pytest
from click.testing import CliRunner
from job_systems import __main__ as job_systems
from job_systems.measure import Sizes, command_rate, job_rate, round_trip_ms
from job_systems.systems import SYSTEMS, System

TINY = Sizes(10, 0.01)


@pytest.mark.long
def test_penstock_is_measured_and_compared(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("signal.signal", lambda *_: None)
    arguments = ["--only", "penstock,executor,processes,local", "--rounds", "1", "--jobs", "10", "--seconds", "0.1"]
    result = CliRunner().invoke(job_systems.main, [*arguments, "--details"], catch_exceptions=False)
    table, ratios = map(str.splitlines, result.stdout.split("\n\n"))
    assert [line.count("|") for line in table] == [7] * 6
    assert ratios[2].startswith("| Rate of executor calls ")


def test_a_ratio_is_the_median_of_the_ratios_within_rounds() -> None:
    found = {
        "penstock": [{"commands": rate} for rate in (10.0, 20.0, 90.0)],
        "hyperqueue": [{"commands": rate} for rate in (5.0, 40.0, 30.0)],
    }
    (row,) = job_systems._ratios(found)
    assert row.endswith("| 20.0/s (10.0\N{EN DASH}90.0) | 30.0/s (5.00\N{EN DASH}40.0) | 2.00 |")


def test_wrong_or_missing_results_fail_a_measurement() -> None:
    with pytest.raises(RuntimeError, match="wrong results"):
        round_trip_ms(lambda n: n, TINY)
    with pytest.raises(RuntimeError, match="wrong results"):
        job_rate(lambda numbers: [n + 1 for n in numbers[:-1]], TINY)
    with pytest.raises(RuntimeError, match="only 3 of 4 commands succeeded"):
        command_rate(lambda count: count - 1, TINY)


def test_a_system_that_is_not_installed_is_left_out_with_the_reason(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(SYSTEMS, "dask", System("Dask", "dask_cluster", imports=("no_such_module",)))
    assert not job_systems._available("dask")
    assert "dask is left out: the Python module no_such_module is not installed" in capsys.readouterr().err
