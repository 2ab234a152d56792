"""A consumer reclaims an expired lease, and a full storage refuses results."""

import pytest
from kit.world import Client, World

from penstock.protocol.bundles import NO_USER
from penstock.protocol.wire import pack_payload


@pytest.fixture
def world():
    return World()


def leased(world, count=3, body=b"job", **options):
    pool = Client(world, "pool")
    assert pool.do("create", name="q", kind="queue", options=options).ok
    assert pool.append("q", *[body] * count, headers=[{"penstock-key": str(n)} for n in range(count)]).ok
    return pool, pool.pull("q", count, lease_ms=1_000).ok["lease"]


def reclaim(client, lease, count=3):
    return [*client.do("reclaim", queue="q", lease=lease, jobs=[[0, count, 1, 0]], lease_ms=1_000).ok["ranges"]]


def complete(client, lease, first=0, count=1, result=b"\x01"):
    return client.do("complete", pack_payload([result] * count), lease=lease, ranges=[[first, count]]).status


@pytest.mark.parametrize("options", [{}, {"ordered_by": "key"}, {"fair_by": "tenant"}], ids=str)
def test_rule_28_a_late_result_is_accepted_only_after_the_lease_is_reclaimed(world, options):
    pool, lease = leased(world, **options)
    world.advance(2_000)
    assert complete(pool, lease) == "LeaseLost"
    assert reclaim(pool, lease) == reclaim(pool, lease) == [(0, 3)]
    assert Client(world, "other").pull("q").ok["lease"] is None
    assert complete(pool, lease, 0, 3) == "ok"
    assert pool.do("describe", name="q").ok["done"] == 3


@pytest.mark.parametrize("clean", [True, False])
def test_a_new_session_reclaims_a_lease_that_then_survives_a_restart_and_expires_again(world, clean):
    _, lease = leased(world)
    world.advance(120_000)
    assert reclaim(Client(world, "other"), lease) == []
    assert reclaim(Client(world, "pool"), lease) == [(0, 3)]
    world.restart(clean)
    other = Client(world, "other")
    assert other.pull("q").ok["lease"] is None
    world.advance(5_000)
    assert other.pull("q", 3).offsets == [0, 1, 2]


@pytest.mark.parametrize("then", ["hold", "release", "nack", "ack", "expire"])
def test_rule_28_a_job_that_another_consumer_has_had_is_not_reclaimed(world, then):
    pool, lease = leased(world)
    world.advance(2_000)
    other = Client(world, "other")
    theirs = other.pull("q", lease_ms=1_000).ok["lease"]
    if then == "expire":
        world.advance(2_000)
    elif then != "hold":
        assert other.do(then, lease=theirs, ranges=[[0, 1]]).status == "ok"
    assert other.do("job_cancel", queue="q", offset=2).ok
    assert reclaim(pool, lease) == [(1, 1)]
    assert (complete(pool, lease, 0), complete(pool, lease, 1)) == ("LeaseLost", "ok")


@pytest.mark.parametrize("waited_ms", [0, 2_000])
def test_jobs_that_came_back_to_the_same_consumer_are_reclaimed(world, waited_ms):
    pool, lease = leased(world)
    world.advance(2_000)
    assert pool.pull("q", 2, lease_ms=1_000).offsets == [0, 1]
    world.advance(waited_ms)
    assert (reclaim(pool, lease), complete(pool, lease, 0, 3)) == ([(0, 3)], "ok")
    assert pool.do("describe", name="q").ok["leased"] == 0


def test_an_expiry_that_the_consumer_survived_is_no_failure(world):
    pool, lease = leased(world, 1, max_failures=2)
    for _ in range(3):
        world.advance(2_000)
        assert reclaim(pool, lease, 1) == [(0, 1)]


def test_a_lease_is_not_reclaimed_for_a_new_queue_or_under_another_id(world):
    pool, old = leased(world)
    assert pool.do("delete", name="q").status == "ok"
    pool, new = leased(world)
    world.advance(2_000)
    hold = pool.do("hold", lease_ms=9_000).ok["lease"]
    assert [reclaim(pool, lease) for lease in (old, hold, 10**6, new)] == [[], [], [], [(0, 3)]]


def fill(world, spare):
    world.disk.room, world.disk.spare = 0, spare
    world.advance(200)


def test_rule_23_a_full_storage_accepts_only_small_results_and_says_why(world):
    pool, lease = leased(world)
    fill(world, 1 << 20)
    assert (complete(pool, lease), complete(pool, lease, 1, result=bytes(50_000))) == ("ok", "StorageFull")
    assert pool.do("job_explain", queue="q", offset=1).ok["reasons"][0]["code"] == "storage_full"
    assert pool.do("status").ok["storage"]["refuses_results"]
    world.disk.room = 1 << 30
    assert complete(pool, lease, 1, result=bytes(50_000)) == "ok"
    world.advance(10_000)
    assert not pool.do("status").ok["storage"]["refuses_results"]


def test_rule_23_only_what_frees_space_uses_the_rest_of_the_reserve(world):
    pool, lease = leased(world, body=bytes(50_000))
    assert pool.do("schedule_add", pack_payload([b"x"]), name="tick", queue="q", every_ms=1_000).ok
    fill(world, 0)
    one = {"lease": lease, "ranges": [[0, 1]]}
    refused = [
        pool.do("complete", pack_payload([bytes(8_000)]), **one),
        pool.do("transact", pack_payload([bytes(8_000)]), complete=[[lease, [[0, 1]]]]),
        pool.do("nack", error=b"\x80", **one),
        pool.do("reject", **one),
        pool.do("job_log", lease=lease, offset=0, lines=["a line"]),
        pool.do("job_progress", lease=lease, offset=0, progress=0.5),
        pool.do("job_retry_dead", queue="q"),
        pool.do("schedule_run", name="tick"),
    ]
    assert {reply.status for reply in refused} == {"StorageFull"}
    assert (complete(pool, lease, 1), pool.do("ack", **one).status) == ("ok", "ok")
    assert pool.do("job_forget", queue="q", offset=1).ok["forgotten"] == 1
    world.advance(5_000)
    assert pool.do("describe", name="q").ok["next"] == 3
    world.disk.room = 1 << 30
    world.advance(2_000)
    assert pool.do("describe", name="q").ok["next"] > 3


def codes(client, offset):
    return [each["code"] for each in client.do("job_explain", queue="q", offset=offset).ok["reasons"]]


def test_a_result_that_is_larger_than_the_room_is_refused_for_its_size(world):
    pool, lease = leased(world)
    world.disk.room = 100_000
    world.advance(200)
    refusal = str(pool.do("complete", pack_payload([bytes(200_000)]), lease=lease, ranges=[[0, 1]]))
    assert ("has room for only" in refusal, "90 %" in refusal) == (True, False)
    assert (codes(pool, 0), codes(pool, 1)) == (["storage_full", "result_held"], ["storage_full", "leased"])


def test_a_full_result_queue_is_the_reason_until_the_result_is_stored(world):
    assert Client(world, "admin").do("create", name="out", kind="queue", options={"max_messages": 1}).ok
    pool, lease = leased(world, result_queue="out")
    assert (complete(pool, lease), complete(pool, lease, 1)) == ("ok", "QueueFull")
    assert codes(pool, 1) == ["result_queue_full", "result_held"]
    assert pool.do("purge", name="out").ok
    assert (complete(pool, lease, 1), codes(pool, 2)) == ("ok", ["leased"])


def put_value(worker, lease, offset=0):
    return worker.do("value_put", queue="q", id=f"{NO_USER}/{offset:032}", size=200_000, job=[offset, lease]).status


def save(worker, lease):
    return worker.do("job_save", pack_payload([bytes(20_000)]), queue="q", offset=0, lease=lease).status


@pytest.mark.parametrize("store", [put_value, save])
def test_a_value_that_waits_for_room_is_the_reason_until_it_is_stored(world, store):
    (pool, lease), worker = leased(world), Client(world, "worker")
    fill(world, 0)
    assert store(worker, lease + 100) == "StorageFull"
    assert not pool.do("status").ok["storage"]["refuses_results"]
    assert store(worker, lease) == "StorageFull"
    assert (codes(pool, 0), codes(pool, 1)) == (["storage_full", "result_held"], ["storage_full", "leased"])
    assert pool.do("status").ok["storage"]["refuses_results"]
    world.disk.room = 1 << 30
    assert store(worker, lease) == "ok"
    assert "result_held" not in codes(pool, 0)


def test_a_job_of_a_deleted_queue_stores_nothing_for_the_job_of_a_new_queue(world):
    pool, old = leased(world)
    assert pool.do("delete", name="q").status == "ok"
    pool, new = leased(world)
    assert [store(pool, lease) for lease in (old, new) for store in (put_value, save)] == ["LeaseLost"] * 2 + ["ok"] * 2
