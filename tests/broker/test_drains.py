"""A drained pool finishes its jobs and gets no more, until somebody with the right to do so resumes it."""

import pytest
from kit.lab import Job, Lab

from .test_access import Office, denied, key


def test_rule_42_a_drained_host_finishes_its_job_while_the_others_take_the_rest():
    lab = Lab("ab", ranks=1)
    lab.run([Job(20_000)] * 2, until=lambda: lab.is_running("a") and lab.is_running("b"))
    assert lab.user.do("pool_drain", pool="a").ok == {"host": "a", "queues": ("q",)}
    lab.add([Job(100, "a")] * 5)
    lab.wait(3_000)
    assert lab.list("drain") == {"a": "draining"}
    assert lab.explain(2).endswith("all ranks of its pools are busy (1); the pools on a are drained")
    assert lab.run() < 19_000
    lab.wait(3_000)
    assert (lab.failures, lab.list("drain")) == ({}, {"a": "drained"})
    assert lab.run([Job(0)]) <= 150, "the waiting pull of the drained pool holds up no other pull"


@pytest.mark.parametrize("clean", [True, False])
def test_a_drain_lasts_through_restarts_of_the_broker_and_the_pool(clean):
    lab = Lab("a")
    lab.user.do("pool_drain", pool="p")
    lab.world.restart(clean)
    assert lab.world.node.context.state.pools.drains == {("q", "a", "p")}
    lab.restart()
    lab.start("a")  # This pool pulls before its first report.
    lab.add([Job(0)])
    lab.wait(5_000)
    assert (lab.done, lab.explain(0)) == ([], "the pools on a are drained: `penstock pool resume a` ends that")
    assert lab.user.do("pool_resume", pool="a").ok
    assert lab.run() <= 150


def test_a_host_that_is_switched_off_can_be_drained_and_resumed():
    lab = Lab("a")
    lab.lose("a")
    lab.wait(20_000)
    assert lab.list("host") == {}
    assert lab.user.do("pool_drain", pool="A.lab.example").ok["host"] == "a"
    assert lab.user.do("pool_resume", pool="a").ok
    assert lab.user.do("pool_resume", pool="a").status == "NotFound"


def test_a_name_must_mean_one_host():
    lab = Lab("ab")
    assert "fits pools on several hosts" in lab.user.do("pool_drain", pool="p").body["message"]
    assert lab.user.do("pool_drain", pool="x").status == "NotFound"
    assert lab.list("drain") == {}


def test_a_pool_with_an_undrained_queue_is_never_called_drained_and_needs_rights_on_all_queues():
    office = Office()
    office.admin.do("delete", name="q")
    office.admin.do("role_set", name="lab", grants=["manage:q"])
    lab, gil = Lab("a", world=office, key=key("admin")), office["gil"]
    assert "lea may not manage q" in denied(office["lea"].do("pool_drain", pool="a"))
    assert gil.do("pool_drain", pool="a").ok
    assert "lea may not manage q" in denied(office["lea"].do("pool_resume", pool="a"))
    lab.pools["a"].do("bye")
    lab.start("a")
    lab.report("a", queues=("q", "r"))
    assert [it["drain"] for it in gil.do("pools").ok["items"]] == ["partly drained"]
    assert denied(gil.do("pool_drain", pool="a")) == "gil may not manage all queues of this pool (ask an admin)"
    assert office.admin.do("pool_drain", pool="a").ok
    assert lab.list("drain") == {"a": "drained"}


def test_a_pool_is_listed_with_the_expiry_of_its_token():
    office = Office()
    office.admin.do("delete", name="q")
    office.token("admin", "lab", expires_ms=10**12)
    assert Lab("a", world=office, key=key("lab")).list("token") == {"a": ("lab", 10**12)}
