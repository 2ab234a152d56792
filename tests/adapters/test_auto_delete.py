"""The lifetime of kombu's queues with `auto_delete`."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any
from uuid import uuid4

import pytest

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon

kombu = pytest.importorskip("kombu", reason="`make check` installs kombu")

from penstock.adapters.celery import clients, registration  # noqa: E402, F401 - Celery does that by itself

pytestmark = pytest.mark.slow

Declare = Callable[..., Any]
UUID = "3f0c1a52-7d1e-4b6a-9c55-0e8f2a4d6b17"


@pytest.fixture(scope="module")
def daemon() -> Iterator[PrivateDaemon]:
    with PrivateDaemon() as daemon:
        yield daemon
        clients.close_clients()


@pytest.fixture
def client(daemon: PrivateDaemon) -> penstock.Client:
    return clients.client_of(clients.Target.parse(daemon.endpoint.replace("tcp", "penstock")))


@pytest.fixture
def declare(daemon: PrivateDaemon) -> Iterator[Declare]:
    def declare(name: str, consumes: bool = False) -> Any:
        connection = stack.enter_context(kombu.Connection(daemon.endpoint.replace("tcp", "penstock")))
        queue = kombu.Queue(name, kombu.Exchange("shop"), name, auto_delete=True)(connection.default_channel)
        queue.declare()
        if consumes:
            queue.consume("tag", print)
        return connection

    with ExitStack() as stack:
        yield declare


def exists(client: penstock.Client, name: str) -> bool:
    """Return whether a queue exists, and check that its bindings agree."""
    found = name in [queue.name for queue in client.list_queues()]
    assert found == any(name in row.value for row in client.table("kombu.bindings").scan())
    return found


def test_a_queue_lasts_until_its_last_consumer_has_gone(declare: Declare, client: penstock.Client) -> None:
    with declare("previews") as sender:
        sender.Producer().publish("task", exchange="shop", routing_key="previews")
    first, second = declare("previews", consumes=True), declare("previews", consumes=True)
    declare("previews").close()
    second.default_channel.basic_cancel("tag")
    assert client.describe("previews").ready == 1
    first.close()
    assert not exists(client, "previews")


def test_a_dead_consumer_leaves_only_queues_that_can_be_used_again(declare: Declare, client: penstock.Client) -> None:
    dead, alive = f"news.{uuid4()}", f"news.{uuid4()}"
    declare(alive, consumes=True)
    for name in ("reports", dead):
        declare(name, consumes=True).collect()
    successor = declare("other", consumes=True)
    successor.transport.routes.keep()
    assert [exists(client, name) for name in ("reports", dead, alive)] == [True, False, True]
    declare("reports", consumes=True).close()
    assert not exists(client, "reports")


def test_a_consumer_counts_again_after_an_outage(declare: Declare, client: penstock.Client) -> None:
    routes = declare("outage", consumes=True).transport.routes
    routes._hold.release()
    routes.keep()
    declare("outage", consumes=True).close()
    assert exists(client, "outage")


def test_a_consumer_that_may_not_delete_leaves_the_queue_intact(
    declare: Declare, client: penstock.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise penstock.PermissionDenied("you may not delete it", "ask an admin")

    monkeypatch.setattr(penstock.Client, "delete", refuse)
    declare("guarded", consumes=True).close()
    assert exists(client, "guarded")


@pytest.mark.parametrize("name", ["one.celery.pidbox", f"celeryev.{UUID}", f"bcast.{UUID}", UUID])
def test_the_queues_of_one_process_end_with_it(declare: Declare, client: penstock.Client, name: str) -> None:
    connection = declare(name)
    assert exists(client, name)
    connection.collect()
    assert not exists(client, name)
