"""A job keeps its options when it is retried, moved or exported."""

import pytest
from kit.world import Client, World

from penstock.broker.requests import kept_messages
from penstock.protocol import values, wire
from penstock.protocol.headers import AFTER, KEY, NEEDS, OPTIONS, TASK, TIME_LIMIT

from .test_restore import move
from .test_unnamed_jobs import finish

PARENTS = [["parents", 0, 1]]
HEADER = {AFTER: PARENTS, KEY: "k", NEEDS: [0, 2, 0, 0], TASK: "a", TIME_LIMIT: 5_000, "mine": 1}
PROPERTIES = {"priority": 3, "tenant": "acme", "max_failures": None, "retry_delay_ms": 7, "on_failure": "release"}


@pytest.mark.parametrize("way", ["done", "cancelled", "dead", "dead with needs", "moved", "exported"])
def test_a_copy_has_the_options_of_the_job(way: str) -> None:
    ana, queue, offset = Client(World(), "ana"), "q", 1
    for name in ("parents", "q", "other"):
        assert ana.do("create", name=name, kind="queue").ok
    ana.append("parents", b"x")
    assert ana.do("job_cancel", queue="parents", offset=0).ok
    assert ana.do("append", wire.pack_payload([b"x"], [HEADER]), queue="q", count=1, after=PARENTS, **PROPERTIES).ok
    if way == "moved":
        assert ana.do("move", queue="q", target="other").ok
        queue, offset = "other", 0
    else:
        if way == "cancelled":
            assert ana.do("job_cancel", queue="q", offset=0).ok
        else:
            finish(ana, "complete" if way == "done" else "reject")
        ana.world.restart(clean=True)
        ana = move(ana.world, World()) if way == "exported" else Client(ana.world, "later")
        assert ana.do("job_retry" if way == "dead" else "job_rerun", queue="q", offset=0, count=1).ok
    copy = ana.do("job_info", queue=queue, offset=offset, message=True)
    assert (copy.ok["status"], copy.ok["properties"], copy.headers) == ("queued", PROPERTIES, [HEADER])


def test_a_job_that_replaced_a_running_job_can_run_again() -> None:
    ana = Client(World(), "ana")
    assert ana.do("create", name="q", kind="queue").ok
    for _ in range(2):
        assert ana.do("append", wire.pack_payload([b"x"]), queue="q", count=1, ids=["a"], replacing=True).ok
        ana.pull("q")
    assert ana.do("job_cancel", queue="q", offset=1).ok
    assert ana.do("job_rerun", queue="q", offset=1, count=1).ok["offset"] == 2


@pytest.fixture
def ana() -> Client:
    ana = Client(World(), "ana")
    assert ana.do("create", name="q", kind="queue", options={"max_kept_arguments": 100}).ok
    return ana


def complete_all(ana: Client, count: int) -> None:
    """Complete the jobs with one command."""
    lease = ana.pull("q", count).ok["lease"]
    assert ana.do("complete", wire.pack_payload([b"1"] * count), lease=lease, ranges=[[0, count]]).status == "ok"


def test_the_small_values_of_a_large_body_are_not_shown_as_the_body(ana: Client) -> None:
    ana.append("q", values.pack({"small": 1, "large": bytes(1_000)}))
    complete_all(ana, 1)
    info = ana.do("job_info", queue="q", offset=0).ok
    assert (info["body"], info["size"]) == (None, None)


def test_a_job_keeps_its_tenant_even_if_its_arguments_are_too_large(ana: Client) -> None:
    assert ana.do("append", wire.pack_payload([bytes(1_000)] * 2), queue="q", count=2, tenant="acme").ok
    complete_all(ana, 2)
    assert ana.do("job_matches", queue="q", tenant="acme").ok["count"] == 2


def test_a_job_keeps_its_schedule_even_if_its_message_is_not_read(ana: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kept_messages, "COPIED_BYTES", 0)
    assert ana.do("schedule_add", wire.pack_payload([b"x"]), name="s", queue="q", every_ms=1_000).ok
    ana.world.advance(1_500)
    scheduled = ana.do("job_info", queue="q", offset=0).ok["scheduled"]
    complete_all(ana, 1)
    assert ana.do("job_info", queue="q", offset=0).ok["scheduled"] == scheduled


def test_equal_options_are_stored_once_for_the_results_of_one_command(ana: Client) -> None:
    for _ in range(2):
        ana.append("q", b"x")
    complete_all(ana, 2)
    context = ana.world.node.context
    outcome = context.state.queue("q").outcomes.at(0)
    assert outcome is not None
    _, headers = context.payload.messages(outcome.entry_index, 0, 2)
    assert [OPTIONS in (header or {}) for header in headers or ()] == [True, False]
