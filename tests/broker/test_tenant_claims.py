"""A tenant never gets another tenant's job through a deduplication id or an idempotency key."""

import pytest
from kit.old_protocol import use_old_protocol
from kit.world import Client, World

from penstock.protocol import wire

from .test_access import Office
from .test_restore import move

ENDINGS = "waiting", "complete", "reject", "job_cancel", "ack"
WAYS = {}, {"join": True}, {"replacing": True}


def start():
    client = Client(World(), "ana")
    assert client.do("create", name="q", kind="queue").ok
    return client


def send(client, tenant, body=b"x", **args):
    count = len(args.get("ids", "x"))
    args |= {"tenant": tenant} if tenant else {}
    return client.do("append", wire.pack_payload([body] * count), queue="q", count=count, **args)


def transact(client, *tenants, once):
    sends = [["q", 1, {"tenant": tenant} if tenant else {}] for tenant in tenants]
    return client.do("transact", wire.pack_payload([b"x"] * len(sends)), send=sends, once=once)


def end(client, ending):
    if ending == "job_cancel":
        assert client.do(ending, queue="q", offset=0).ok
    elif ending != "waiting":
        payload = wire.pack_payload([b"result"]) if ending == "complete" else None
        reason = {"reason": "bad"} if ending == "reject" else {}
        lease = client.pull("q").ok["lease"]
        assert client.do(ending, payload, lease=lease, ranges=[[0, 1]], **reason).status == "ok"


def is_refused_as_foreign(reply):
    return reply.status == "AlreadyExists" and reply.body.get("other_tenant") and "job" not in reply.body


@pytest.mark.parametrize("event", ["none", "kill", "checkpoint", "import"])
@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize(("first", "second"), [("acme", "bolt"), ("acme", ""), ("", "bolt")])
def test_an_id_stays_with_its_tenant(first, second, ending, event):
    client = start()
    assert send(client, first, ids=["one"]).ok
    end(client, ending)
    if event == "import":
        target = World()
        target.now_ms = client.world.now_ms
        client = move(client.world, target)
    elif event != "none":
        client.world.restart(clean=event == "checkpoint")
        client = Client(client.world, "again")

    for way in WAYS:
        assert is_refused_as_foreign(send(client, second, ids=["one"], **way)), way
    assert client.do("job_find", queue="q", ids=["one"], tenant=second).ok["offsets"] == (None,)
    assert client.do("job_find", queue="q", ids=["one"], tenant=first).ok["offsets"] == (0,)
    assert send(client, first, ids=["one"]).body["job"] == "q/0"
    assert send(client, first, ids=["one"], replacing=True).ok["offset"] == 1


def test_a_foreign_id_is_reported_before_a_duplicate_and_is_free_after_its_time():
    client = start()
    assert send(client, "bolt", ids=["own"]).ok
    assert send(client, "acme", ids=["foreign"]).ok
    assert is_refused_as_foreign(send(client, "bolt", ids=["own", "foreign"]))

    assert client.do("job_cancel", queue="q", offset=1).ok
    client.world.now_ms += 86_400_000
    client.world.advance(1)
    assert send(Client(client.world, "later"), "bolt", ids=["foreign"]).ok["offset"] == 2


def test_a_user_who_may_not_see_the_job_learns_that_it_is_no_duplicate():
    office = Office()
    assert send(office["pia"], "acme", ids=["one"]).ok
    paul = office["paul"]
    for way in WAYS:
        assert is_refused_as_foreign(send(paul, "bolt", ids=["one"], **way))
    assert "another user" in send(paul, "acme", ids=["one"]).body["message"]


@pytest.mark.parametrize(("first", "second"), [("acme", "bolt"), ("acme", ""), ("", "bolt")])
def test_a_key_stays_with_its_tenant(first, second):
    client = start()
    assert send(client, first, once="k").ok
    end(client, "ack")
    client.world.restart(clean=True)
    client = Client(client.world, "again")
    assert "used for another tenant" in send(client, second, once="k").body["message"]
    assert send(client, first, b"other", once="k").ok.keys() == {
        "offset", "count", "index", "incarnation", "repeated", "differs",
    }  # fmt: skip
    assert "for_tenants" not in client.do("answered", once="k").ok["answer"]


def test_a_transaction_is_a_repeat_if_it_has_a_tenant_in_common():
    client = start()
    assert transact(client, "acme", "bolt", "", once="k").ok
    assert transact(client, "bolt", "cora", once="k").ok["repeated"]
    assert transact(client, "cora", "", once="k").status == "InvalidArgument"


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize(("first", "second"), [("acme", "bolt"), ("acme", ""), ("", "bolt")])
def test_claims_from_before_the_upgrade_get_the_tenant_of_their_job(monkeypatch, first, second, ending):
    use_old_protocol(monkeypatch, 7)
    client = start()
    assert send(client, first, ids=["one"], once="k").ok
    end(client, ending)
    assert send(client, second, ids=["one"]).body["job"] == "q/0", "protocol 7 does not compare tenants"
    assert client.world.node.context.state.queue("q").message_ids.find("one").tenant is None
    monkeypatch.undo()
    client.world.restart(clean=True)
    client = Client(client.world, "again")

    assert send(client, first, ids=["one"]).body["job"] == "q/0"
    assert send(client, first, b"other", once="k").ok["repeated"]
    if ending == "ack":  # Nothing is left of the job.
        assert send(client, second, ids=["one"]).body["job"] == "q/0"
        return
    assert is_refused_as_foreign(send(client, second, ids=["one"]))
    assert is_refused_as_foreign(send(client, second, ids=["one"], join=True))
    assert send(client, second, once="k").status == "InvalidArgument"
    found = client.do("job_find", queue="q", ids=["one"], tenant=second, reuse_ms=1000).ok
    assert (found["offsets"], found["stored"]) == ((None,), ("other_tenant",))
