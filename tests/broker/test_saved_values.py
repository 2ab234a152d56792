"""What jobs save for their next attempt: who may save, what a retry gets, and when it is deleted."""

from typing import Any

import pytest
from kit.world import FIRST_QUEUE, Client, Reply, World

from penstock.broker.state.state import SAVED_TABLE
from penstock.protocol import wire
from penstock.protocol.limits import SAVED_BYTES, SAVED_MAX

FIRST = "penstock-first-job"


@pytest.fixture
def world() -> World:
    return World()


@pytest.fixture
def pool(world: World) -> Client:
    client = Client(world, "pool")
    client.do("create", name="jobs", kind="queue", options={"max_failures": 1})
    client.append("jobs", b"a", b"b")
    return client


def save(client: Client, lease: int, name: str, value: bytes, offset: int = 0) -> Reply:
    return client.do("job_save", wire.pack_payload([value]), queue="jobs", offset=offset, lease=lease, name=name)


def saved(client: Client, name: str, offset: int = 0) -> bytes | None:
    reply = client.do("job_saved", queue="jobs", offset=offset, name=name)
    return reply.bodies[0] if reply.ok["found"] else None


def rows(client: Client) -> int:
    return int(client.do("describe", name=SAVED_TABLE).ok["rows"])


def dead_and_retried(client: Client, **args: Any) -> None:
    """Both jobs save something and die; the retries are the jobs 2 and 3."""
    lease = client.pull("jobs", 2).ok["lease"]
    for offset in (0, 1):
        save(client, lease, "charge", b"%d" % offset, offset)
    client.do("nack", lease=lease, ranges=[[0, 2]])
    client.do("job_retry", queue="jobs", offset=0, count=2, **args)


def test_a_process_saves_values_under_the_lease_of_its_pool(world: World, pool: Client) -> None:
    worker = Client(world, "worker")
    lease = pool.pull("jobs").ok["lease"]
    assert saved(worker, "charge") is None
    assert save(worker, lease, "charge", b"1").ok == {}
    save(worker, lease, "", b"state")
    save(worker, lease, "charge", b"2")
    assert (saved(worker, "charge"), saved(worker, ""), saved(worker, "other")) == (b"2", b"state", None)
    assert worker.do("job_info", queue="jobs", offset=0).ok["saved"] == ("charge", "")
    assert worker.do("job_saved", queue="jobs", offset=2, name="charge").status == "NotFound"
    pool.do("release", lease=lease)
    again = pool.pull("jobs").ok["lease"]
    assert save(worker, lease, "charge", b"late").status == "LeaseLost"
    assert save(worker, again, "charge", b"", offset=7).status == "LeaseLost"
    assert saved(worker, "charge") == b"2"


def test_a_retry_gets_what_the_dead_job_has_saved(world: World, pool: Client) -> None:
    dead_and_retried(pool)
    assert [saved(pool, "charge", offset) for offset in range(4)] == [None, None, b"0", b"1"]
    delivery = pool.pull("jobs", 2)
    assert delivery.headers == [{FIRST: id, "penstock-first-incarnation": FIRST_QUEUE} for id in ("jobs/0", "jobs/1")]
    # The same once more: the new jobs are the first ones still.
    save(pool, delivery.ok["lease"], "mail", b"m", offset=3)
    pool.do("nack", lease=delivery.ok["lease"], ranges=[[3, 1]])
    pool.do("job_retry_dead", queue="jobs")
    assert (saved(pool, "charge", 4), saved(pool, "mail", 4)) == (b"1", b"m")
    assert pool.pull("jobs").headers == [{FIRST: "jobs/1", "penstock-first-incarnation": FIRST_QUEUE}]


def test_a_fresh_retry_begins_anew(pool: Client) -> None:
    dead_and_retried(pool, fresh=True)
    assert [saved(pool, "charge", offset) for offset in range(4)] == [b"0", b"1", None, None]
    assert pool.pull("jobs", 2).headers is None


@pytest.mark.parametrize("clean", [True, False])
def test_values_are_deleted_with_the_outcome_of_their_job(world: World, pool: Client, clean: bool) -> None:
    dead_and_retried(pool)
    lease = pool.pull("jobs", 2).ok["lease"]
    world.restart(clean=clean)
    pool = Client(world, "pool", pool.session)
    assert saved(pool, "charge", 2) == b"0"
    pool.do("complete", wire.pack_payload([b"r"]), lease=lease, ranges=[[2, 1]])
    assert rows(pool) == 2
    pool.do("job_forget", queue="jobs", offset=2)
    assert (rows(pool), saved(pool, "charge", 3)) == (1, b"1")
    pool.do("delete", name="jobs")
    assert rows(pool) == 0


def test_too_many_and_too_large_values_are_refused(pool: Client) -> None:
    lease = pool.pull("jobs").ok["lease"]
    for number in range(SAVED_MAX):
        save(pool, lease, str(number), b"x")
    assert save(pool, lease, "one more", b"x").status == "LimitReached"
    assert save(pool, lease, "0", b"y").status == "ok"
    assert save(pool, lease, "0", bytes(SAVED_BYTES + 1)).status == "TooLarge"
    assert saved(pool, "0") == b"y"


def test_clients_cannot_write_to_the_tables_of_the_daemon(pool: Client) -> None:
    save(pool, pool.pull("jobs").ok["lease"], "charge", b"1")
    row = [SAVED_TABLE, "key", None, None, None]
    for reply in (
        pool.do("transact", wire.pack_payload([b"forged"]), put=[row]),
        pool.do("create", name="penstock.mine", kind="queue"),
    ):
        assert reply.body["hint"] == "names that begin with penstock. belong to the broker"
    assert rows(pool) == 1
