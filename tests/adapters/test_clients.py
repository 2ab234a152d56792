"""URLs and names of Celery, as Penstock has them."""

import select
from contextlib import closing

import pytest

pytest.importorskip("kombu", reason="`make check` installs kombu")

from penstock.adapters.celery.clients import Target, client_of, client_of_any, close_clients
from penstock.cli.local.ports import ReservedPorts
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.common.errors import InvalidArgument

pytestmark = pytest.mark.slow


def test_a_url_says_where_as_whom_and_for_which_application() -> None:
    assert Target.parse("penstock://ana:secret@node1/shop") == ("node1", 7470, "ana", "secret", "shop")
    assert Target.parse("penstock://[::1]:7471").endpoint == "tcp://[::1]:7471"
    assert Target.parse("penstock://") == (None, 7470, None, None, "")


def test_each_name_of_celery_has_a_name_of_its_own() -> None:
    target = Target("node1", path="shop")
    assert target.name("celery") == "shop.celery"
    names = {target.name(name) for name in ("w@node1.pidbox", "w-node1.pidbox", "w:node1.pidbox", "a" * 300, "a" * 301)}
    assert len(names) == 5
    assert all(len(name) <= 200 and name.replace("-", "").replace(".", "").isalnum() for name in names)


def test_eventlet_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(select, "poll")  # as `celery worker -P eventlet` does
    with pytest.raises(InvalidArgument, match=r"eventlet.*-P gevent"):
        client_of(Target("localhost"))


def test_results_are_reached_while_the_first_node_of_their_url_is_down() -> None:
    with closing(ReservedPorts()) as ports, PrivateDaemon() as daemon:
        targets = [Target.parse(each.replace("tcp:", "penstock:")) for each in (ports.endpoint(), daemon.endpoint)]
        try:
            client = client_of_any(targets)
            assert client.status()["pid"] == daemon.pid
            assert client_of_any(targets) is client
        finally:
            close_clients()
