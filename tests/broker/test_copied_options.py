"""A job keeps its options when it is retried, moved or exported."""

from __future__ import annotations

import pytest
from kit.world import Client, World

from penstock.protocol import wire
from penstock.protocol.headers import AFTER, KEY, NEEDS, TASK, TIME_LIMIT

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
