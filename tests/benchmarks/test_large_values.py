"""make bench-peers: the tables of large values, and the checks of those values."""

import pytest
from click.testing import CliRunner
from large_values import __main__ as large_values
from large_values.cases import Runner, ramp
from large_values.trial import measure


@pytest.mark.long
def test_a_shared_pool_is_measured_and_compared(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("signal.signal", lambda *_: None)
    arguments = "--only executor,processes --cases shared,memory,wait --rounds 1 --memory-mb 4 --wait-mb 4"
    result = CliRunner().invoke(large_values.main, arguments, catch_exceptions=False)
    assert result.exit_code == 0, result.stdout
    assert result.stdout.count(" ms (") == 2
    assert "| Longest wait behind a result of 4 MB" in result.stdout


def test_a_wrong_value_fails_its_case() -> None:
    backwards = Runner(lambda _, starts, sizes: (array[::-1] for array in map(ramp, starts, sizes, strict=False)))
    assert measure(backwards, "results", 0) == "RuntimeError: a value is wrong or missing"


def test_a_failed_case_is_printed_with_its_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("signal.signal", lambda *_: None)
    found = {"local": 0.1, "processes": 0.4, "executor": "it is too large"}
    monkeypatch.setattr(large_values, "_trial", lambda system, *_: {"result": found[system]})
    result = CliRunner().invoke(large_values.main, "--only local,processes,executor --cases result")
    assert result.exit_code == 1
    assert "| 100 ms (100\N{EN DASH}100) | 400 ms (400\N{EN DASH}400) | failed |" in result.stdout
    assert "The case result failed on executor: it is too large" in result.stdout
