"""Two clients that resume one session: none of them is answered for a request of the other."""

import pytest
from kit.world import Client, World

from penstock.protocol import wire


@pytest.fixture
def clients() -> tuple[Client, Client]:
    world = World()
    one = Client(world, "one")
    one.do("create", name="jobs", kind="queue")
    return one, Client(world, "two", session=one.session)


def test_a_different_request_under_a_used_sequence_is_refused(clients: tuple[Client, Client]) -> None:
    one, two = clients
    assert one.append("jobs", b"a").ok["offset"] == 0
    refused = two.append("jobs", b"b")
    assert refused.status == "ProtocolError"
    assert "another request of this session, so this one was not carried out" in refused.body["message"]
    assert two.append("jobs", b"b").ok["offset"] == 1  # the next number is free


@pytest.mark.parametrize("clean", [True, False])
def test_the_refusal_survives_a_restart(clients: tuple[Client, Client], clean: bool) -> None:
    one, _ = clients
    one.append("jobs", b"a")
    one.world.restart(clean)
    two = Client(one.world, "two", session=one.session)
    two.sequence -= 1
    assert two.append("jobs", b"b").status == "ProtocolError"
    two.sequence -= 1
    assert two.append("jobs", b"a").ok["offset"] == 0  # the same request: its answer


def test_a_call_may_be_repeated_with_another_wait_but_not_with_another_job(clients: tuple[Client, Client]) -> None:
    one, _ = clients
    sequence = one.number("call")
    body = wire.pack_payload([b"a"])
    assert not one.say("call", sequence, {"queue": "jobs", "wait_ms": 1000}, body)
    assert one.call("call", sequence, {"queue": "jobs", "wait_ms": 0}, body).ok["offset"] == 0
    other = one.call("call", sequence, {"queue": "jobs", "wait_ms": 0}, wire.pack_payload([b"b"]))
    assert other.status == "ProtocolError"


@pytest.mark.parametrize("op", ["ping", "hello"])
def test_a_change_under_the_number_of_a_read_is_refused_and_not_answered_as_done(
    clients: tuple[Client, Client], op: str
) -> None:
    one, two = clients
    args = {"version": 1, "session": one.session} if op == "hello" else {}
    assert one.call(op, one.sequence + 1, args).status == "ok"
    refused = two.append("jobs", b"a")
    assert refused.status == "ProtocolError"
    assert "another request" in refused.body["message"]
    assert two.append("jobs", b"a").ok["offset"] == 0


def test_a_bye_under_the_number_of_another_request_is_refused(clients: tuple[Client, Client]) -> None:
    one, two = clients
    one.append("jobs", b"a")
    assert two.do("bye").status == "ProtocolError"
    assert one.do("describe", name="jobs").status == "ok"


@pytest.mark.parametrize(("source", "name"), [("other", "jobs"), ("log/b", "log, group a")])
def test_a_pull_with_the_sequence_of_a_pull_from_elsewhere_is_refused(
    clients: tuple[Client, Client], source: str, name: str
) -> None:
    """As by a new process that resumes a session and begins its numbers again."""
    one, two = clients
    one.do("create", name="other", kind="queue")
    one.do("create", name="log", kind="topic")
    for group in "ab":
        one.do("group_create", topic="log", group=group)
    for queue in ("jobs", "other", "log"):
        one.append(queue, queue.encode())
    taken, _, group = name.partition(", group ")
    assert one.pull(taken, group=group).bodies == [taken.encode()]
    two.other = one.other + 1
    queue, _, group = source.partition("/")
    refused = two.pull(queue, group=group)
    assert refused.status == "ProtocolError"
    assert f"belongs to a pull from {name}" in refused.body["message"]
    assert two.pull(queue, group=group).bodies == [queue.encode()]


def test_a_message_is_not_delivered_to_the_older_connection_of_a_session(clients: tuple[Client, Client]) -> None:
    """Its host may have lost its power: then nothing says that the connection is dead."""
    one, _ = clients
    one.ask("pull", queue="jobs", messages=1, wait_ms=60_000)
    heir = Client(one.world, "heir", session=one.session)
    (ended,) = one.heard()
    assert ended.ok["lease"] is None
    heir.ask("pull", queue="jobs", messages=1, wait_ms=60_000)
    Client(one.world, "producer").append("jobs", b"a")
    (delivery,) = heir.heard()
    assert delivery.bodies == [b"a"]
