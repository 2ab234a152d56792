"""make bench-handlers fails if a handler costs too much, and the services that it compares really run."""

import pytest
from click.testing import CliRunner
from typed_services import overhead, systems
from typed_services.trial import Measurement


@pytest.mark.parametrize(("async_us", "exit_code"), [(109, 0), (111, 1)])
def test_a_handler_may_cost_a_tenth_more_than_the_loop(monkeypatch, async_us, exit_code):
    handler_us = {"plain": 100, "async": async_us}
    monkeypatch.setattr(overhead, "measure_handler", lambda style, _events: Measurement(1, handler_us[style]))
    monkeypatch.setattr(overhead, "measure_loop", lambda _style, _events: Measurement(1, 100))
    result = CliRunner().invoke(overhead.main, ["--rounds=2"])
    assert result.exit_code == exit_code
    assert f"| {async_us / 100} (" in result.output
    assert ("for these handlers: async" in result.output) == bool(exit_code)


@pytest.mark.long
@pytest.mark.parametrize("style", overhead.STYLES)
@pytest.mark.parametrize("measure", [systems.measure_handler, systems.measure_loop])
def test_each_service_of_penstock_bills_all_orders(measure, style):
    assert measure(style, 100_000).cpu_us_per_event > 0
