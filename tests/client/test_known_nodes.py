"""Which nodes a client of a cluster with users knows."""

from pathlib import Path
from random import Random
from typing import Any

from penstock.client.login.keys import resolve
from penstock.client.session.known_nodes import KnownNodes
from penstock.client.session.request import Request
from penstock.client.session.session import Session
from penstock.common.errors import NoQuorum, NotPrimary
from penstock.common.sockets.curve import new_keys
from penstock.protocol import wire
from penstock.protocol.users.addresses import Address, Token


def hello(index: int, **nodes: str) -> dict[str, Any]:
    return {"nodes": [*nodes], "keys": [*nodes.values()], "members_index": index}


def test_a_removed_node_cannot_bring_itself_back_with_an_older_list() -> None:
    known = KnownNodes(["a", "b"], Address("", {"a": "A", "b": "B"}, 3))
    known.learn(hello(5, b="B", c="C"))
    assert known.keys == {"b": "B", "c": "C"}
    known.learn(hello(3, a="A", b="B"))
    assert known.keys == {"b": "B", "c": "C"}


def test_a_client_keeps_its_own_way_to_a_node() -> None:
    known = KnownNodes(["tunnel"], Address("", {"tunnel": "A"}, 3))
    known.learn(hello(3, a="A", b="B"))
    assert known.keys == {"tunnel": "A", "b": "B"}
    assert known.primary_of(NotPrimary("", "", "a", "A")) == "tunnel"
    assert known.primary_of(NotPrimary("", "", "c", "C")) == "c"
    assert known.keys["c"] == "C"
    assert known.primary_of(NotPrimary("", "", "d")) is None  # nobody could tell whether it is that node


def test_an_endpoint_beside_a_token_with_one_node_gets_the_key_of_that_node(tmp_path: Path) -> None:
    node_key, tunnel = new_keys().public, f"ipc://{tmp_path}/tunnel"
    token = Token(Address("0f" * 8, {f"ipc://{tmp_path}/node": node_key}, 3), new_keys().secret)
    endpoints, credentials = resolve(tunnel, None, None, str(token), 0)
    assert endpoints == [tunnel]
    assert credentials is not None
    assert credentials.token.address == Address(token.address.realm, {tunnel: node_key}, -1)


def test_without_users_a_client_goes_where_it_is_sent() -> None:
    known = KnownNodes(["a"], None)
    known.learn({"nodes": ["a", "b"]})
    assert (known.keys, known.primary_of(NotPrimary("", "", "b"))) == ({}, "b")


def test_an_address_of_loopback_counts_only_on_the_machine_that_named_it() -> None:
    """Behind a tunnel, another broker may be at this address here."""
    known = KnownNodes(["tcp://127.0.0.1:9000", "tcp://127.0.0.1:7490"], None, "laptop")
    for endpoint, machine, followed in (
        ("tcp://127.0.0.1:7480", "server", False),
        ("tcp://localhost:7480", "server", False),
        ("tcp://127.0.0.1:7480", "laptop", True),
        ("tcp://127.0.0.1:7480", "", True),  # an older node does not say where it runs
        ("tcp://127.0.0.1:7490", "server", True),  # the client was told to use it
        ("tcp://10.0.0.2:7480", "server", True),
    ):
        assert known.primary_of(NotPrimary("", "", endpoint, "", machine)) == (endpoint if followed else None)


def test_a_client_behind_a_tunnel_says_that_the_primary_is_elsewhere() -> None:
    tunnel, primary = "tcp://127.0.0.1:9000", "tcp://127.0.0.1:7480"
    session = Session([tunnel], {"version": wire.VERSION}, 1_000, Random(1), 0, None, "laptop")
    request = Request("ping", {})
    session.ask(request, 0)
    refusal = {"message": "node 1 is a replica", "endpoint": primary, "machine": "server"}
    for now_ms in range(0, 3_000, 10):
        session.tick(now_ms)
        assert session.endpoint in (None, tunnel)
        if session.endpoint is not None:
            session.connected(now_ms)
            session.receive(wire.reply(0, "NotPrimary", refusal), now_ms)
    assert isinstance(request.error, NoQuorum)
    assert f"the primary is at {primary} on the machine of {tunnel}" in request.error.message
