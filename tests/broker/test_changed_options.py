"""A changed option of a queue or schedule takes effect."""

from typing import Any

import pytest
from kit.world import Client, World

from penstock.broker.commands.admin import OLD_DELAY_NOTE, OLD_TTL_NOTE, OLD_UNIQUE_NOTE
from penstock.client.connection import operations
from penstock.protocol import wire
from penstock.protocol.headers import TASK
from penstock.protocol.queue_options import get_changeable_options
from penstock.testing import Broker

from .test_restore import move

HOURLY, FAST = [1, 3_600_000], [1_000, 1_000]


def with_queue(explicit: bool = False, **options: Any) -> Client:
    ana = Client(World(), "ana")
    assert ana.do("create", name="q", kind="queue", options=options, explicit=explicit).ok
    return ana


def configure(ana: Client, name: str = "q", **options: Any) -> dict[str, Any]:
    return ana.do("configure", name=name, options=options).ok


def attempts(ana: Client) -> int:
    """Return the number of attempts that a job gets if its task declares 2, and another task declares 3."""
    tasks = [["a", {"max_failures": 2}], ["b", {"max_failures": 3}]]
    assert ana.do("tasks_declare", queue="q", tasks=tasks).status == "ok"
    job = [ana.append("q", b"x", headers=[{TASK: "a"}]).ok["offset"], 1]
    return next(n for n in range(1, 9) if ana.do("nack", lease=ana.pull("q").ok["lease"], ranges=[job]).ok["dead"])


@pytest.mark.parametrize("limit", [3, 4, 5])
def test_a_set_option_overrides_the_task_until_it_is_unset(limit: int) -> None:
    ana = with_queue()
    assert attempts(ana) == 2
    assert configure(ana, max_failures=limit)["overrides"] == ("max_failures",)
    ana.world.restart(clean=True)
    for each in (move(ana.world, World()), Client(ana.world, "later")):
        assert attempts(each) == limit
        assert "overrides" not in each.do("configure", name="q", unset=["max_failures"]).ok
        assert attempts(each) == 2


@pytest.mark.parametrize(("limit", "explicit", "expected"), [(5, False, 5), (3, False, 2), (3, True, 3)])
def test_a_new_queue_overrides_tasks_unless_its_limit_came_from_one(limit: int, explicit: bool, expected: int) -> None:
    ana = with_queue(explicit, max_failures=limit)
    assert attempts(ana) == attempts(move(ana.world, World())) == expected


def test_a_limit_given_to_create_queue_stays_set_if_a_task_declares_the_same() -> None:
    with Broker() as broker, broker.connect() as client:
        client.create_queue("q", max_failures=3)
        client._run(operations.command("tasks_declare", queue="q", tasks=[["b", {"max_failures": 3}]]))
        assert client.describe("q").overrides == ("max_failures",)


def test_a_default_from_an_older_protocol_or_an_older_gateway_counts_as_unset(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr("penstock.broker.commands.admin.LONG_LIFE_PROTOCOL", 1_000)
        ana = with_queue(max_failures=5)
        configure(ana, max_failures=5)
    assert attempts(ana) == 2
    configure(ana, **{name: option.default for name, option in get_changeable_options("queue").items()})
    assert attempts(ana) == 2


def test_unset_refuses_unknown_fixed_and_contradictory_options() -> None:
    ana = with_queue(ordered_by="key")
    for name in ("colour", "ordered_by", "max_failures"):
        assert ana.do("configure", name="q", options={"max_failures": 1}, unset=[name]).status == "InvalidArgument"


def test_a_raised_rate_wakes_a_waiting_consumer() -> None:
    ana = with_queue(rate=HOURLY)
    ana.append("q", b"x", b"y")
    bob = Client(ana.world, "bob")
    assert bob.pull("q").offsets == [0]
    bob.ask("pull", queue="q", messages=1, wait_ms=10_000)
    configure(ana, rate=[20, 1_000])
    assert bob.heard() == []
    ana.world.advance(51)
    assert [reply.offsets for reply in bob.heard()] == [[1]]


def test_a_lowered_rate_applies_at_once_and_changes_give_nothing_away() -> None:
    ana = with_queue(rate=FAST)
    ana.append("q", *[b"x"] * 300)
    assert len(ana.pull("q", 300).offsets) == 100
    for rate in (FAST, HOURLY, HOURLY, FAST, [1, 2_000]):
        configure(ana, rate=rate)
        assert ana.pull("q").ok["lease"] is None
    ana.world.advance(1_999)
    assert ana.pull("q").ok["lease"] is None
    ana.world.advance(1)
    assert ana.pull("q", 300).offsets == [100]


def test_configure_says_what_keeps_an_old_time() -> None:
    ana = with_queue()
    assert ana.do("create", name="t", kind="table").ok
    assert "notes" not in configure(ana, retry_delay_ms=9_000, unique_ms=9_000) | configure(ana, "t", ttl_ms=9_000)
    assert ana.do("append", wire.pack_payload([b"x"]), queue="q", count=1, ids=["a"]).ok
    assert ana.do("nack", lease=ana.pull("q").ok["lease"], ranges=[[0, 1]]).ok
    assert ana.do("transact", wire.pack_payload([b"x"]), put=[["t", "k", None, None, None]]).ok
    assert configure(ana, retry_delay_ms=0, unique_ms=1)["notes"] == (OLD_DELAY_NOTE, OLD_UNIQUE_NOTE)
    assert configure(ana, "t", ttl_ms=None)["notes"] == (OLD_TTL_NOTE,)
    assert "notes" not in configure(ana, retry_delay_ms=0, unique_ms=1) | configure(ana, "t", ttl_ms=None)


def deploy(ana: Client, body: bytes, queue: str = "q") -> dict[str, Any]:
    args = {"name": "s", "queue": queue, "every_ms": 1_000, "overlap": False, "replace": True}
    return ana.do("schedule_add", wire.pack_payload([body]), **args).ok


@pytest.mark.parametrize(("queue", "last"), [("q", 0), ("other", None)])
def test_a_replaced_schedule_waits_for_its_running_job(queue: str, last: int | None) -> None:
    ana = with_queue()
    assert ana.do("create", name="other", kind="queue").ok
    deploy(ana, b"1")
    ana.world.advance(1_000)
    assert deploy(ana, b"2", queue)["last_offset"] == deploy(ana, b"3", queue)["last_offset"] == last
    ana.world.restart(clean=True)
    ana = Client(ana.world, "later")
    assert ana.do("schedule_run", name="s").status == "InvalidArgument"
    assert ana.do("job_cancel", queue="q", offset=0).ok
    assert ana.do("schedule_run", name="s").ok["queue"] == queue


@pytest.mark.parametrize("ops", ["delete", "schedule_pause", "schedule_pause delete", "delete schedule_pause"])
def test_a_replaced_schedule_keeps_only_the_pause_of_a_user(ops: str) -> None:
    ana = with_queue()
    deploy(ana, b"1")
    for op in ops.split():
        assert ana.do(op, name="q" if op == "delete" else "s").status == "ok"
    ana.do("create", name="q", kind="queue")
    assert deploy(ana, b"2")["paused"] == ("pause" in ops)
    ana.world.advance(1_000)
    assert ana.do("describe", name="q").ok["next"] == ("pause" not in ops)
