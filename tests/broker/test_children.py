"""Unfinished jobs hold the results of their parents, and never get those of a new queue with the same name."""

import pickle

import pytest
from kit.old_protocol import use_old_protocol
from kit.world import Client, World

from penstock.broker.node.turn_context import Limits
from penstock.broker.state import children
from penstock.protocol import values, wire
from penstock.protocol.headers import AFTER, FROM_PARENTS, PARENT_QUEUES

from .test_access import Office
from .test_pipelines import finish, statuses, submit
from .test_restore import move

ARGUMENT = values.ParentValue.of("load/0", -1, None, False)


def start():
    client = Client(World(limits=Limits(session_timeout_ms=10**10)), "ana")
    for name in ("load", "other", "report"):
        client.do("create", name=name, kind="queue")
    submit(client, "load"), submit(client, "other")
    return client


def add_child(client, body=None, queues=("load",), **options):
    """Submit a child of the first job of each queue. With `body`, it takes results as arguments."""
    after = [[name, 0, 1] for name in queues]
    payload = wire.pack_payload([body or b"x"], [{AFTER: after} | ({FROM_PARENTS: False} if body else {})])
    assert client.do("append", payload, queue="report", count=1, after=after, **options).ok


def recreate(client):
    client.do("delete", name="load")
    client.do("create", name="load", kind="queue")
    submit(client, "load")
    finish(client, "load")


def restart(client, clean=True):
    client.world.restart(clean)
    return Client(client.world, "ana")


ENDINGS = {
    "complete": lambda client: finish(client, "report"),
    "ack": lambda client: finish(client, "report", "ack"),
    "cancel": lambda client: client.do("job_cancel", queue="report", offset=1),
    "purge": lambda client: client.do("purge", name="report"),
    "delete": lambda client: client.do("delete", name="report"),
    "expire": lambda client: client.world.advance(61_000),
}


@pytest.mark.parametrize("clean", [None, False, True])
@pytest.mark.parametrize("ending", ENDINGS)
def test_a_forgotten_result_stays_until_its_last_child_has_finished(ending, clean):
    client = start()
    submit(client, "load")
    add_child(client)
    finish(client, "load"), finish(client, "load")
    add_child(client, ttl_ms=60_000)
    assert client.do("job_forget", queue="load", offset=0, count=2).ok == {"forgotten": 2, "held": 1}
    client = client if clean is None else restart(client, clean)
    finish(client, "report")
    assert statuses(client, load=2) == ["done", "expired"]
    assert client.do("job_result", queue="load", offset=0).bodies == [b"result"]
    ENDINGS[ending](client)
    assert statuses(client, load=2) == ["expired", "expired"]
    assert not client.world.node.context.state.queue("load").outcomes.retained


def test_a_child_holds_its_parent_as_a_dead_letter_and_in_another_queue():
    client = start()
    add_child(client)
    finish(client, "load"), finish(client, "other"), finish(client, "report", "reject")
    client.do("job_forget", queue="load", offset=0)
    assert client.do("job_retry", queue="report", offset=0).ok
    assert client.do("move", queue="report", target="other").ok["moved"] == 1
    assert statuses(client, load=1) == ["done"]
    finish(client, "other")
    assert statuses(client, load=1) == ["expired"]


def test_nothing_is_forgotten_before_a_new_primary_has_found_all_children(monkeypatch):
    client = start()
    for _ in range(20):
        submit(client, "report")
    add_child(client)
    finish(client, "load"), finish(client, "other")
    monkeypatch.setattr(children, "SEARCH_STEP_MAX", 1)
    client = restart(client)
    assert [client.do("job_forget", queue=name, offset=0).ok["held"] for name in ("load", "other")] == [1, 1]
    client.world.advance(1_000)
    assert statuses(client, load=1, other=1) == ["done", "expired"]


@pytest.mark.parametrize(("is_finished", "plain"), [(True, "queued"), (False, "cancelled")])
def test_deleting_a_queue_ends_only_the_children_that_take_its_results(is_finished, plain):
    client = start()
    finish(client, "other")
    if is_finished:
        finish(client, "load")
    add_child(client, values.pack({"data": ARGUMENT}))
    add_child(client, pickle.dumps([ARGUMENT]), on_failure="release", delay_ms=60_000)
    add_child(client)
    add_child(client, values.pack([values.ParentValue.of("other/0", -1, None, False), "load/0"]), ("load", "other"))
    add_child(client, on_failure="release")
    recreate(client)
    assert statuses(client, report=5) == ["cancelled", "cancelled", plain, plain, "queued"]
    assert client.do("job_info", queue="report", offset=1).ok["reason"].endswith("the queue load was deleted")


def test_neither_a_retry_nor_a_rerun_gets_the_results_of_the_new_queue():
    client = start()
    finish(client, "load")
    for how in ("reject", "complete"):
        add_child(client, values.pack(ARGUMENT))
        finish(client, "report", how)
    recreate(client)
    for offset in (0, 1):
        assert (
            "load of its parents was deleted" in client.do("job_rerun", queue="report", offset=offset).body["message"]
        )
    client.do("job_retry", queue="report", offset=0)
    assert statuses(client, report=3) == ["dead", "done", "cancelled"]


def test_rule_37_children_from_before_the_upgrade_are_held_released_and_ended(monkeypatch):
    use_old_protocol(monkeypatch, 5)
    client = start()
    add_child(client, on_failure="release")
    add_child(client, None, ("load", "other"), on_failure="release")
    add_child(client, values.pack(ARGUMENT), on_failure="release")
    client.do("delete", name="load")
    assert statuses(client, report=3) == ["waiting"] * 3
    assert client.append("other", b"x").ok.keys() == {"offset", "count", "index"}
    monkeypatch.undo()
    client = restart(client)
    assert statuses(client, report=3) == ["queued", "waiting", "cancelled"]
    finish(client, "other")
    assert client.do("job_forget", queue="other", offset=0).ok["held"] == 1
    assert statuses(client, report=2) == ["queued", "queued"]


@pytest.mark.parametrize("restarts", [False, True])
def test_a_queue_that_was_created_again_before_the_upgrade_is_told_by_its_age(monkeypatch, restarts):
    use_old_protocol(monkeypatch, 5)
    client = start()
    submit(client, "load")
    finish(client, "load")
    for _ in range(3):
        add_child(client, values.pack(ARGUMENT))
    client.do(
        "append", wire.pack_payload([b"x"]), queue="report", count=1, after=[["load", 1, 1]], on_failure="release"
    )
    finish(client, "report")
    client.world.advance(10)
    recreate(client)
    finish(client, "report", "reject")
    add_child(client, values.pack(ARGUMENT))
    client = restart(client) if restarts else client
    monkeypatch.undo()
    client.world.advance(10)
    client = restart(client)
    assert client.do("job_rerun", queue="report", offset=0).status == "NotFound"
    assert client.do("job_retry", queue="report", offset=1).ok
    assert statuses(client, report=6) == ["done", "dead", "cancelled", "queued", "queued", "cancelled"]
    assert client.pull("report").headers == [{PARENT_QUEUES: [["load", "deleted"]]}]


def test_children_from_an_older_export_keep_their_parents_although_the_queues_are_younger(monkeypatch):
    use_old_protocol(monkeypatch, 5)
    client = start()
    finish(client, "load")
    add_child(client, values.pack(ARGUMENT))
    monkeypatch.undo()
    (target := World()).advance(1_000)
    assert statuses(restart(move(client.world, target)), report=1) == ["queued"]


@pytest.mark.parametrize("op", ["job_result", "call"])
def test_a_waiting_request_fails_if_its_queue_is_replaced_within_one_turn(op):
    client = start()
    reader, job = Client(client.world, "reader"), wire.pack_payload([b"x"])
    args = {"queue": "load", "wait_ms": 10_000} | ({"offset": 0} if op == "job_result" else {})
    assert not reader.say(op, reader.number(op), args, job if op == "call" else None)
    requests = [
        wire.request("delete", client.number("delete"), {"name": "load"}),
        wire.request("create", client.number("create"), {"name": "load", "kind": "queue"}),
    ]
    reader.world.node.surroundings.paused.add(reader.route)  # This delays the reply until both requests are done.
    client.world.turn([(client.route, frames) for frames in requests])
    client.world.turn()
    reader.world.node.surroundings.paused.clear()
    client.world.turn()
    assert [it.body["message"] for it in reader.heard()] == ["the queue load was deleted and created again"]


def test_a_user_hears_the_reason_but_nothing_about_queues_that_are_hidden():
    office = Office()
    pia, admin = office["pia"], office.admin
    own = [["q", pia.append("q", b"x").ok["incarnation"]]]
    admin.do("delete", name="q")
    for name in ("q", "hidden"):
        admin.do("create", name=name, kind="queue")
    admin.append("q", b"secret")
    assert pia.do("job_result", queue="q", offset=0, incarnations=own).status == "NotFound"
    assert pia.do("job_result", queue="q", offset=0).status == "PermissionDenied"
    assert "incarnation" not in pia.do("whoami", incarnations=[["hidden", None], ["hidden", "1"]]).ok
    assert pia.do("whoami", incarnations="q").status == "InvalidArgument"


def test_a_child_of_a_deleted_queue_does_not_release_the_parents_in_its_successor():
    client = start()
    finish(client, "load")
    add_child(client)
    recreate(client)
    add_child(client)
    finish(client, "report")
    assert client.do("job_forget", queue="load", offset=0).ok["held"] == 1


def test_released_parents_are_all_forgotten_if_they_need_several_commands(monkeypatch):
    monkeypatch.setattr("penstock.broker.node.child_care.CANCEL_MAX", 1)
    client = start()
    submit(client, "load")
    assert client.do("append", wire.pack_payload([b"x"]), queue="report", count=1, after=[["load", 0, 2]]).ok
    finish(client, "load"), finish(client, "load")
    assert client.do("job_forget", queue="load", offset=0, count=2).ok["held"] == 2
    finish(client, "report")
    assert statuses(client, load=2) == ["expired", "expired"]
