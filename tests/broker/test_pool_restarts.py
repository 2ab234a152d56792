"""The primary passes requests for a restart on to pools, checks the rights, and records who has asked."""

import logging

from kit.world import Client, World

from .test_access import denied, key
from .test_audit import Office
from .test_pool_reports import report


def session_of(client: Client) -> int:
    (item,) = client.do("pools").ok["items"]
    return item["session"]


def test_a_request_reaches_the_pool_and_its_answer_reaches_only_that_request(caplog):
    caplog.set_level(logging.INFO, "penstock.daemon")
    world = World()
    pool, user = Client(world, "pool"), Client(world, "user")
    report(pool, "jobs", restart=(0, "", ""))
    session = session_of(user)
    assert user.do("pool_restart", session=session).ok == {}
    assert report(pool, "jobs", restart=(0, "", "")).ok == {}, "a request without a number only checks the rights"

    assert [user.do("pool_restart", session=session, number=5).ok for _ in range(3)] == [{}] * 3
    assert report(pool, "jobs", restart=(0, "", "")).ok == {"restart": 5}
    assert report(pool, "jobs", restart=(5, "no numpy", "")).ok == {}
    assert user.do("pool_restart", session=session, number=5).ok == {"error": "no numpy"}
    assert "no numpy" not in str(user.do("pools").ok)
    assert caplog.text.count("asks the pool pool on a (pid 7) to restart") == 1
    assert user.do("pool_restart", session=session, number=4).ok == {}


def test_a_pool_that_cannot_restart_or_has_gone_is_refused():
    world = World()
    pool, user = Client(world, "pool"), Client(world, "user")
    report(pool, "jobs")
    session = session_of(user)
    assert user.do("pool_restart", session=session, number=1).status == "InvalidArgument"
    pool.do("bye")
    assert user.do("pool_restart", session=session, number=1).status == "NotFound"


def test_a_restart_needs_the_right_to_manage_all_queues_and_is_audited_once(caplog):
    caplog.set_level(logging.INFO, "penstock.daemon")
    office = Office()
    mixed, own = (Client(office, name, key=key("admin")) for name in ("mixed", "own"))
    report(mixed, "lab.a", "q", restart=(0, "", ""))
    report(own, "lab.a", restart=(0, "", ""), host="b")
    of_mixed, of_own = (item["session"] for item in office.ana.do("pools").ok["items"])
    office.new()

    for args in {}, {"number": 1}:
        assert "ana may not manage q" in denied(office.ana.do("pool_restart", session=of_mixed, **args))
    assert report(mixed, "lab.a", "q", restart=(0, "", "")).ok == {}
    for _ in range(3):
        assert office.ana.do("pool_restart", session=of_own, number=1).ok == {}

    granted, refused = office.new()
    assert (granted["user"], granted["op"], granted["outcome"]) == ("ana", "pool_restart", "ok")
    assert granted["args"] == {"host": "b", "name": "pool", "pid": 7}
    assert (refused["op"], refused["outcome"]) == ("pool_restart", "PermissionDenied")
    assert caplog.text.count("ana at 10.0.0.1 asks the pool pool on b (pid 7) to restart") == 1
