"""A pool before 0.10.0 gets no job, even if it pulls before it reports."""

import pytest
from kit.world import Client, World

from penstock.protocol.bundles import is_pool_name, pool_client_name
from penstock.protocol.version import VERSION

NAME = pool_client_name("p", "n1", 7, "0" * 10, False)
NUMBERS = dict.fromkeys(("pid", "ranks", "busy", "in_hand", "done", "failed", "started_ms"), 1)
REPORT = {"queues": ["q"], "host": "n1", "name": "p", "phase": "ready", "tasks": "", **NUMBERS}


@pytest.fixture
def user():
    user = Client(World(), "user")
    user.do("create", name="q", kind="queue")
    user.append("q", b"first", b"second")
    return user


def pull_and_wait(pool):
    pool.ask("pull", queue="q", messages=1, wait_ms=10_000)
    pool.world.advance(3_000)
    assert pool.heard() == []


def report(pool, **more):
    """Send a report, and return its reply and the replies to waiting pulls."""
    sequence = pool.ask("pool_report", **REPORT, **more)
    replies = {reply.sequence: reply for reply in pool.heard()}
    return replies.pop(sequence), [*replies.values()]


def restart(client):
    client.world.restart(clean=False)
    return Client(client.world, client.route.decode(), client.session)


def test_an_old_pool_is_told_to_upgrade_by_every_primary(user):
    pool = Client(user.world, NAME)
    for _ in range(2):
        pull_and_wait(pool)
        refusal, (pull,) = report(pool)
        assert (refusal.status, refusal.body["retryable"], pull.offsets) == ("LimitReached", True, [])
        refusal = pool.do("pull", queue="q", messages=1)
        assert (refusal.status, refusal.body["retryable"]) == ("LimitReached", False)
        assert refusal.body["hint"].startswith("upgrade this pool")
        assert pool.do("pools").ok["items"] == ()
        pool = restart(pool)


def test_a_pool_gets_its_job_in_the_turn_of_its_report(user):
    pool = Client(user.world, NAME)
    for offset in range(2):
        pull_and_wait(pool)
        reply, (pull,) = report(pool, release=VERSION)
        assert (reply.status, pull.offsets) == ("ok", [offset])
        pool.do("ack", lease=pull.ok["lease"], ranges=[[offset, 1]])
        pool = restart(pool)


def test_a_waiting_pool_holds_up_no_other_consumer(user):
    pull_and_wait(Client(user.world, NAME))
    assert user.do("pull", queue="q", messages=2).offsets == [0, 1]


def test_an_old_pool_may_finish_the_job_that_it_had_before_the_upgrade(user):
    pool = Client(user.world, NAME)
    report(pool, release=VERSION)
    lease = pool.do("pull", queue="q", messages=1).ok["lease"]
    pool = restart(pool)
    report(pool)
    assert pool.do("pull", queue="q", messages=1).body["retryable"]
    assert pool.do("ack", lease=lease, ranges=[[0, 1]]).status == "ok"
    assert not pool.do("pull", queue="q", messages=1).body["retryable"]


@pytest.mark.parametrize("name", [NAME, "pool work on n1:7", pool_client_name("a b" * 99, "h" * 99, 7, "f" * 10, True)])
def test_the_pools_of_all_releases_are_recognized(name):
    assert is_pool_name(name)


@pytest.mark.parametrize("name", ["pool", "pool cleaner", "pool heater on roof", "car pool on n1:7"])
def test_other_clients_are_no_pools(name):
    assert not is_pool_name(name)
