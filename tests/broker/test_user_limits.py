"""Limits of each user: nobody can use up what all of them share, and an admin can always act."""

import pytest
from kit.world import START_MS, Client

from penstock.broker.node.limit_checks import RESERVED
from penstock.broker.node.turn_context import Limits
from penstock.broker.queues.kind_index import KINDS_MAX, USER_KINDS_MAX
from penstock.protocol import wire

from .test_access import Office, key
from .test_limits import LONG_MS, assert_names, schedule


def limited(**limits: int) -> Office:
    return Office(Limits(session_timeout_ms=LONG_MS, **limits))


def hello(office: Office, route: bytes, user: str) -> str:
    """The status of a hello."""
    office.node.surroundings.keys[route] = key(user)
    office.turn([(route, wire.request("hello", 0, {"version": 1}))])
    return office.replies.pop(route)[-1].status


def test_a_user_creates_a_limited_number_of_queues_and_admins_any_number() -> None:
    """43"""
    office = limited(user_queues=2)
    gil, admin = office["gil"], office.admin
    assert gil.do("create", name="lab.a", kind="queue").ok
    assert gil.do("create", name="lab.b", kind="topic").ok
    refused = gil.do("create", name="lab.c", kind="queue")
    assert_names(refused, "user_queues", 2, retryable=False)
    assert refused.body["message"].startswith("gil has 2 queues")
    assert gil.do("create", name="lab.a", kind="queue").status == "AlreadyExists"
    assert admin.do("user_set", name="bob", roles=["lab"], create=True).ok
    assert admin.do("key_add", user="bob", public=key("bob"), kind="login").ok
    assert office["bob"].do("create", name="lab.d", kind="queue").ok, "another user has a limit of his own"
    for number in range(3):
        assert admin.do("create", name=f"lab.{number}", kind="queue").ok
    scoped = office.token("admin", "scoped", scope=["manage:*"])
    assert_names(scoped.do("create", name="e", kind="queue"), "user_queues", 2, retryable=False)
    office.restart(clean=True)
    again = Client(office, "gil", gil.session, key("gil"))
    assert_names(again.do("create", name="lab.c", kind="queue"), "user_queues", 2, retryable=False)
    assert again.do("delete", name="lab.b").ok == {}
    assert again.do("create", name="lab.c", kind="queue").ok


def test_queues_that_end_with_a_lease_count_as_well() -> None:
    office = limited(user_queues=2)
    gil = office["gil"]
    lease = gil.do("hold", lease_ms=60_000).ok["lease"]
    for name in ("lab.a", "lab.b"):
        assert gil.do("create", name=name, kind="queue", lease=lease).ok
    assert_names(gil.do("create", name="lab.c", kind="queue", lease=lease), "user_queues", 2, retryable=False)


def test_queues_for_results_and_dead_letters_count_for_who_has_the_queue_of_their_jobs() -> None:
    office = limited(user_queues=3)
    assert office.admin.do("role_set", name="lab", grants=["manage:lab.*", "push:lab.*", "pull:lab.*"]).ok
    gil = office["gil"]
    assert gil.do("create", name="lab.a", kind="queue", options={"result_queue": "lab.results"}).ok
    gil.append("lab.a", b"a", b"b")
    lease = gil.pull("lab.a", 2).ok["lease"]
    assert gil.do("complete", wire.pack_payload([b"done"]), lease=lease, ranges=[[0, 1]]).status == "ok"
    assert gil.do("reject", lease=lease, ranges=[[1, 1]], reason="bad").status == "ok"
    names = [item["name"] for item in gil.do("list").ok["items"]]
    assert names == ["lab.a", "lab.a.dead", "lab.results"]
    assert_names(gil.do("create", name="lab.b", kind="queue"), "user_queues", 3, retryable=False)
    other = gil.do("configure", name="lab.a", options={"result_queue": "lab.more"})
    assert_names(other, "user_queues", 3, retryable=False)
    assert gil.do("configure", name="lab.a", options={"result_queue": "lab.a.dead"}).ok


def test_a_user_leaves_room_in_a_queue_for_the_tasks_of_others() -> None:
    office = limited()
    pia, paul = office["pia"], office["paul"]

    def put(client: Client, *tasks: str) -> str:
        headers = [{"penstock-task": task} for task in tasks]
        return client.do("append", wire.pack_payload([b"x"] * len(tasks), headers), queue="q", count=len(tasks)).status

    assert put(pia, *[f"junk {number}" for number in range(USER_KINDS_MAX - 1)]) == "ok"
    assert put(pia, "one more") == "ok"
    for _ in range(2):
        refused = pia.do("append", wire.pack_payload([b"x"], [{"penstock-task": "another"}]), queue="q", count=1)
        assert (refused.status, "one user may add 180" in refused.body["hint"]) == ("InvalidArgument", True)
        office.restart(clean=True)
        pia, paul = office["pia"], office["paul"]
    others = [f"forecast {number}" for number in range(KINDS_MAX - USER_KINDS_MAX)]
    assert put(paul, *others) == "ok"
    assert put(pia, others[0], "junk 1") == "ok", "these are there already"
    assert office["admin"].do("purge", name="q").ok
    assert put(pia, "another") == "ok"


def test_a_user_has_a_limited_number_of_schedules_and_admins_any_number() -> None:
    office = limited(user_schedules=1)
    pia, paul = office["pia"], office["paul"]
    assert schedule(pia, "one").ok
    assert_names(schedule(pia, "two"), "user_schedules", 1, retryable=False)
    assert schedule(paul, "two").ok
    assert all(schedule(office.admin, name).ok for name in ("three", "four"))


def test_a_user_who_opens_sessions_all_the_time_keeps_nobody_out() -> None:
    office = limited(user_sessions=4, sessions=12)
    present = len(office.node.context.state.sessions)
    flood = [hello(office, b"pia %d" % number, "pia") for number in range(10)]
    assert flood == ["ok"] * 4 + ["LimitReached"] * 6
    assert hello(office, b"paul", "paul") == "ok"

    # All users together have reached the limit of the broker: only admins come in.
    for number in range(12 - present - 5):
        assert hello(office, b"%d" % number, ("lea", "max")[number % 2]) == "ok"
    assert hello(office, b"mona", "mona") == "LimitReached"
    admins = [hello(office, b"admin %d" % number, "admin") for number in range(4 - present)]
    assert admins == ["ok"] * (4 - present)
    assert len(office.node.context.state.sessions) <= 12 + RESERVED


def test_who_takes_all_messages_leaves_a_share_for_those_who_come_later() -> None:
    """42"""
    office = limited(in_flight_max=10, user_share=60)
    office.admin.append("q", *[b"x"] * 30)
    first, second = office["lea"], office.token("lea", "pool")
    held = first.pull("q", 4, lease_ms=LONG_MS).ok
    assert second.pull("q", 30, lease_ms=LONG_MS).offsets == [4, 5]
    waits = second.ask("pull", queue="q", messages=30, wait_ms=60_000)
    assert second.heard() == []
    reasons = office.admin.do("job_explain", queue="q", offset=6).ok["reasons"]
    assert "window" in [reason["code"] for reason in reasons]
    other = office["max"]
    assert other.pull("q", 3, wait_ms=60_000).offsets == [6, 7, 8]
    first.do("ack", lease=held["lease"], ranges=[[0, 2]])
    assert [(reply.sequence, reply.offsets) for reply in second.heard()] == [(waits, [9, 10])]

    office.restart(clean=True)
    again = Client(office, "lea", first.session, key("lea"))
    again.other = first.other
    again.do("ack", lease=held["lease"], ranges=[[2, 1]])
    assert again.pull("q", 30).offsets == [11], "5 of 6 were counted after the restart"


@pytest.mark.slow
def test_who_waits_with_many_pulls_gets_no_more_than_who_waits_with_one() -> None:
    office = limited()
    office.admin.do("configure", name="q", options={"max_leased": 4})
    crowd = [office.token("lea", f"pool {number}") for number in range(5)]
    for client in crowd:
        for _ in range(10):
            client.ask("pull", queue="q", messages=1, wait_ms=60_000)
    one = office["max"]
    for _ in range(3):
        one.ask("pull", queue="q", messages=1, wait_ms=60_000)
    office.admin.append("q", *[b"x"] * 20)
    assert len(one.heard()) == 2
    assert sum(len(client.heard()) for client in crowd) == 2


def test_who_asks_all_the_time_does_not_get_what_others_wait_for() -> None:
    """A rate allows for one message after the other. A pull that does not wait may come at just that time."""
    office = limited()
    office.admin.do("configure", name="q", options={"rate": [1, 1_000]})
    office.admin.append("q", *[b"x"] * 3)
    greedy, patient = office["lea"], office["max"]
    assert greedy.pull("q").offsets == [0]
    waits = patient.ask("pull", queue="q", messages=1, wait_ms=60_000)
    office.now_ms += 1_000
    assert greedy.pull("q").ok["lease"] is None
    assert [(reply.sequence, reply.offsets) for reply in patient.heard()] == [(waits, [1])]
    assert office.now_ms == START_MS + 1_000


def test_many_users_who_wait_cost_no_search_each() -> None:
    """The first one finds nothing, and so would all others."""
    office = limited()
    for client in (office["lea"], office["max"], office.token("admin", "pool")):
        client.ask("pull", queue="q", messages=1, wait_ms=60_000)
    asked: list[str] = []
    leasing = office.node.blocking._leasing
    grant = leasing.grant
    leasing.grant = lambda waiter, source: asked.append(source.queue) or grant(waiter, source)  # type: ignore[func-returns-value, method-assign]
    office.admin.append("q", b"x")
    assert len(asked) == 2  # who gets it, and the next one, who finds nothing


def test_a_user_who_waits_with_many_requests_leaves_room_for_those_of_others() -> None:
    office = limited(parked=3, parked_total=8, user_share=50)
    clients = [office["lea"], office.token("lea", "pool")]
    for client in clients * 2:
        client.ask("pull", queue="q", messages=1, wait_ms=60_000)
    refused = clients[0].pull("q", wait_ms=60_000)
    assert_names(refused, "user_share", 4, retryable=True)
    assert refused.body["message"].startswith("lea has 4 waiting requests")
    maximum = office["max"]
    maximum.ask("pull", queue="q", messages=1, wait_ms=60_000)
    assert maximum.heard() == []
    office.admin.append("q", b"a", b"b")
    assert {len(client.heard()) for client in (clients[0], maximum)} == {1}, "who has an answer has a free place"
    clients[0].ask("pull", queue="q", messages=1, wait_ms=60_000)
    assert clients[0].heard() == []
