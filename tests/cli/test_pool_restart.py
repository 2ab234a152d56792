"""Which pools `penstock pool restart` takes, and what it says about the pools that it cannot restart."""

import json

import pytest

from penstock.cli.commands import pool_restart
from penstock.cli.commands.pool_restart import Rollout, choose_pools
from penstock.cli.main import run
from penstock.client.connection.operations import report_pool
from penstock.client.types.info import PoolInfo, PoolOffer
from penstock.common.errors import InvalidArgument, NotFound
from penstock.testing import Broker


def describe(host: str, name: str, tasks: str = "shop", started_ms: int = 1) -> PoolInfo:
    return PoolInfo(host, 7, name, "ready", ("jobs",), 1, 0, 0, 0, 0, tasks, started_ms)


def choose(*targets: str) -> list[str]:
    pools = describe("n1.lab", "prices", started_ms=3), describe("n2", "gpu/17"), describe("n3", "maps", "atlas", 2)
    return [
        offer.info.name for offer in choose_pools([PoolOffer(pool, frozenset(), "") for pool in pools], [], targets)
    ]


def test_pools_are_chosen_by_host_name_allocator_or_module_and_the_oldest_comes_first():
    assert [choose(target) for target in ("n1", "maps", "gpu")] == [["prices"], ["maps"], ["gpu/17"]]
    assert choose("shop", "n3") == ["gpu/17", "maps", "prices"]


def test_nothing_is_chosen_after_a_typo_or_without_names_for_different_modules():
    for typo in "mpas", "":
        with pytest.raises(NotFound, match="there is no host or pool"):
            choose("prices", typo)
    with pytest.raises(InvalidArgument, match="different modules"):
        choose()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "offer", "exit_code", "text"),
    [
        ("prices", {"release": "0.10.0"}, 1, "it is part of another program"),
        ("prices, lent", {"release": "0.10.0"}, 0, "it ends with the job that has lent its rank"),
    ],
)
def test_a_pool_that_cannot_restart_is_named_with_the_reason(capsys, name, offer, exit_code, text):
    with Broker() as broker:
        broker.connect()._run(report_pool(describe("n1", name), offer))
        assert Rollout(broker.connect(), None, as_json=True).run([]) == exit_code
    printed = capsys.readouterr()
    (message,) = json.loads(printed.err).values()
    assert (printed.out, text in message) == ("", True)


@pytest.mark.slow
def test_a_pool_that_has_not_reported_to_the_new_primary_is_not_left_out_silently(capsys, monkeypatch):
    monkeypatch.setattr(pool_restart, "REPORT_TIMEOUT_S", 0)
    with Broker(3) as broker:
        broker.connect()._run(report_pool(describe("n1", "prices")))
        broker.crash()
        assert Rollout(broker.connect(), None, as_json=False).run([]) == 1
    assert "the pool prices on n1 (pid 7) was left out: it does not report" in capsys.readouterr().err


@pytest.mark.parametrize("words", [["deploy"], ["pool", "reload"], ["pool", "deploy"]])
def test_other_words_lead_to_the_command(capsys, words):
    assert run(words) == 2
    assert "run `penstock pool restart`" in capsys.readouterr().err
