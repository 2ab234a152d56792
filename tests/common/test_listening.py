"""A socket listens where it was asked to, and nowhere else."""

import re
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
import zmq

from penstock.common.sockets import host_search
from penstock.common.sockets.listening import CannotListen, bind, fill_in_port

HOSTS = {"node1": [(socket.AF_INET, "127.0.1.1")], "six": [(socket.AF_INET6, "::1")]}
Socket = zmq.Socket[bytes]


@pytest.fixture
def listener() -> Iterator[Socket]:
    with zmq.Context() as context, context.socket(zmq.ROUTER) as made:
        made.setsockopt(zmq.LINGER, 0)
        yield made


@pytest.fixture(autouse=True)
def hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    """What a machine knows whose installer has written `127.0.1.1 HOSTNAME`."""

    def look_up(host: str, port: object, **_: object) -> list[tuple[object, ...]]:
        if host not in HOSTS:
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return [(family, 0, 0, "", (address, port)) for family, address in HOSTS[host]]

    monkeypatch.setattr(socket, "getaddrinfo", look_up)


def test_the_name_of_a_member_is_bound_on_all_addresses(listener: Socket) -> None:
    bound = bind(listener, "tcp://node1:*", is_member=True)
    port = int(bound.rpartition(":")[2])
    assert (bound, fill_in_port("tcp://node1:*", bound)) == (f"tcp://0.0.0.0:{port}", f"tcp://node1:{port}")
    for host in ("127.0.0.1", "127.0.0.9", "::1"):
        if host != "::1" or has_ipv6():
            host_search.find_answering_address([(socket.AF_INET6 if ":" in host else socket.AF_INET, host, port)])


def test_any_other_name_is_bound_on_its_own_address(listener: Socket, caplog: pytest.LogCaptureFixture) -> None:
    assert re.fullmatch(r"tcp://127\.0\.1\.1:\d+", bind(listener, "tcp://node1:*", is_member=False))
    assert "other machines cannot connect to tcp://node1:*: on this machine, node1 is 127.0.1.1" in caplog.text


def test_a_name_with_an_ipv6_address_only_is_bound_there(listener: Socket) -> None:
    if not has_ipv6():
        pytest.skip("this machine has no IPv6")
    assert bind(listener, "tcp://six:*", is_member=False).startswith("tcp://[::1]:")


def test_an_unknown_name_is_bound_nowhere(listener: Socket) -> None:
    with pytest.raises(CannotListen, match="this machine knows no host nobody"):
        bind(listener, "tcp://nobody:*", is_member=False)
    assert not listener.getsockopt(zmq.LAST_ENDPOINT).strip(b"\0")


def test_a_socket_file_is_taken_only_from_nobody(listener: Socket, tmp_path: Path) -> None:
    path = tmp_path / "socket"
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(str(path))
        other.listen()
        with pytest.raises(CannotListen, match="Address already in use"):
            bind(listener, f"ipc://{path}", is_member=False)
        other.connect_ex(str(path))
    assert bind(listener, f"ipc://{path}", is_member=False) == f"ipc://{path}", "its broker was killed"


def test_a_file_that_is_no_socket_is_kept(listener: Socket, tmp_path: Path) -> None:
    file = tmp_path / "results.csv"
    file.write_text("dear")
    with pytest.raises(CannotListen, match="a file that is not a socket"):
        bind(listener, f"ipc://{file}", is_member=False)
    assert file.read_text() == "dear"


def has_ipv6() -> bool:
    try:
        host_search._start_connect((socket.AF_INET6, "::1", 1)).close()
    except OSError as fault:
        return isinstance(fault, ConnectionRefusedError)
    return True
