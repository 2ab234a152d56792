"""`if_exists="replace"`: of the jobs with one id, at most one runs and at most one waits."""

from random import Random

import pytest
from kit.world import Client, World

import penstock
from penstock.embedded.memory_disk import MemoryDisk
from penstock.peers import commands as cmd
from penstock.protocol.wire import pack_payload


def test_a_waiting_job_is_replaced_and_a_running_one_is_followed_once(client):
    client.create_queue("index", max_messages=2, max_failures=1)

    def change(version):
        return client.submit("index", version, id="document", if_exists="replace")

    def take():
        return client.lease_messages("index", 9)

    first, second = change(1), change(2)
    with pytest.raises(penstock.JobCancelled, match=f"replaced by {second.id}"):
        first.result()
    (running,) = take()
    client.submit_many("index", [3], ids=["document"], if_exists="replace")
    _, last = change(4), change(5)
    assert (last.status(), take()) == ("waiting", [])
    with pytest.raises(penstock.QueueFull):
        client.submit("index", 0, id="other", if_exists="replace")
    client.settle(nack=[running.lease_token])
    (running,) = take()
    assert (running.arguments, second.status()) == (5, "dead")
    client.settle(ack=[running.lease_token])
    assert change(6).status() == "queued"
    with pytest.raises(penstock.InvalidArgument, match="has no id"):
        client.submit("index", 7, if_exists="replace")
    with pytest.raises(penstock.InvalidArgument, match="and after are both given"):
        client.submit("index", 7, id="document", if_exists="replace", after=last)


def replace(client, body, id="a"):
    return client.do("append", pack_payload([body]), queue="q", count=1, ids=[id], replacing=True)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_the_last_change_always_runs_and_no_two_run_at_once(seed):
    random, world = Random(seed), World()
    ana = Client(world, "ana")
    ana.do("create", name="q", kind="queue", options={"max_failures": 2})
    ana.do("tasks_declare", queue="q", tasks=[["", {"priority": 3}]])
    running, ran, sent = None, [-1], -1
    for step in range(160):
        action = random.choice(["send", "send", "pull", "ack", "nack", "release", "restart"]) if step < 140 else ""
        if action == "send":
            assert replace(ana, b"%d" % (sent := step)).ok
        elif action == "restart":
            world.restart(clean=random.random() < 0.5)
            pulls, ana = ana.other, Client(world, "ana", ana.session)
            ana.other = pulls  # A pull with a number that was used before would get its old reply again.
        elif running is not None and action != "pull":
            assert ana.do(action or "ack", lease=running.ok["lease"], ranges=[[running.offsets[0], 1]]).ok is not None
            running = None
        elif (pulled := ana.pull("q", 9, lease_ms=600_000)).ok["lease"] is not None:
            assert (running, len(pulled.bodies)) == (None, 1)
            running = pulled
            ran.append(int(pulled.bodies[0]))
    assert (ran, ran[-1]) == (sorted(ran), sent)


def test_nobody_replaces_the_job_of_another_user():
    world = World(MemoryDisk())
    world.node.first_user = cmd.Secure("0f" * 16, "admin", b"k" * 32)
    world.turn()
    Client(world, "password", key=b"k" * 32).do("key_add", public=b"a" * 32, kind="login")
    admin = Client(world, "admin", key=b"a" * 32)
    admin.do("create", name="q", kind="queue")
    admin.do("user_set", name="ana", roles=["admin"], create=True)
    admin.do("key_add", public=b"b" * 32, kind="token", user="ana", name="web")
    assert replace(admin, b"1").ok
    assert replace(Client(world, "ana", key=b"b" * 32), b"2").status == "AlreadyExists"
    assert admin.pull("q").bodies == [b"1"]
