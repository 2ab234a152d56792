"""A queue has the rate limit of its task, unless an operator has set another one."""

import pytest
from kit.world import Client, World

from penstock import task
from penstock.broker.node.declared_queues import DeclaredQueues
from penstock.broker.offline.export import Reader
from penstock.compute.pool.task_queues import prepare_queues
from penstock.peers.commands import Create
from penstock.protocol.bundles import DECLARED_RATE
from penstock.testing import Broker

from .test_restore import move

FAST, SLOW = (100, 1_000), (1, 60_000)


@pytest.fixture
def client():
    with Broker() as broker, broker.connect() as client:
        yield client


def start_pool(client, rate, name="send"):
    """Do what a pool with one task does at its start, and return the rate limit of the queue."""
    prepare_queues(client, {"paced": {name: task(queue="paced", name=name, rate=rate)(lambda: None)}})
    return client.describe("paced").rate


def declare(pool, limit):
    assert pool.do("tasks_declare", queue="q", tasks=[[DECLARED_RATE, {"task": "a", "limit": limit}]]).status == "ok"
    return pool.do("describe", name="q").ok["options"]["rate"]


@pytest.mark.parametrize("exists", [False, True])
def test_an_added_edited_or_removed_rate_reaches_the_queue(client, caplog, exists):
    if exists:
        client.create_queue("paced")
    assert [start_pool(client, rate) for rate in ("100/s", "1/m", None, "100/s")] == [FAST, SLOW, None, FAST]
    assert not caplog.messages


@pytest.mark.parametrize(("rate", "packed"), [("5/s", (5, 1_000)), (None, None)])
def test_the_rate_of_an_operator_stays_until_it_equals_the_rate_of_the_task(client, caplog, rate, packed):
    start_pool(client, "100/s")
    client.configure("paced", rate=rate)
    assert [start_pool(client, "1/m"), start_pool(client, "1/m")] == [packed, packed]
    assert "and not with rate=1/m" in caplog.text

    client.configure("paced", rate="1/m")
    assert start_pool(client, "100/s") == FAST


def test_a_pool_with_another_task_of_the_queue_leaves_the_rate_alone(client):
    start_pool(client, "100/s")
    assert start_pool(client, None, "other") == FAST
    assert start_pool(client, "1/m") == SLOW


@pytest.mark.parametrize(("options", "expected"), [({}, FAST), ({"rate": None}, None), ({"rate": SLOW}, SLOW)])
def test_a_declared_queue_gets_the_rate_of_its_task_unless_the_file_has_one(options, expected):
    world = World()
    world.node.declared = DeclaredQueues([Create("q", "queue", options)])
    assert declare(Client(world, "pool"), FAST) == expected


def test_the_rate_follows_its_task_after_a_restart_and_after_an_import():
    pool = Client(World(), "pool")
    assert pool.do("create", name="q", kind="queue").ok
    declare(pool, FAST)
    pool.world.restart(clean=True)
    importer = move(pool.world, World())
    records = Reader(pool.world.disk.copy()).records()
    tasks = [[record["task"], record["options"]] for record in records if "task" in record]
    assert importer.do("restore_other", queue="q", tasks=tasks).status == "ok"

    for later_pool in importer, Client(pool.world, "later"):
        assert declare(later_pool, SLOW) == SLOW


@pytest.mark.parametrize("row", [{"task": "a"}, {"task": "a", "limit": [0, 1]}, {"priority": 1}])
def test_a_wrong_rate_is_refused(row):
    pool = Client(World(), "pool")
    assert pool.do("create", name="q", kind="queue").ok
    assert pool.do("tasks_declare", queue="q", tasks=[[DECLARED_RATE, row]]).status == "InvalidArgument"
