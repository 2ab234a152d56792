"""The address of a host that answers, whichever it is."""

import socket
from collections.abc import Iterator

import pytest
from kit.waiting import wait_until

from penstock.common.sockets import host_search
from penstock.common.sockets.host_search import HostSearch

DEAD, ALIVE = "127.0.0.21", "127.0.0.22"


@pytest.fixture
def port() -> Iterator[int]:
    """Somebody listens there, at `ALIVE`."""
    with socket.create_server((ALIVE, 0)) as server:
        yield server.getsockname()[1]


def answer(monkeypatch: pytest.MonkeyPatch, *addresses: str) -> None:
    """What the name server says."""

    def look_up(host: str, port: int, **_: object) -> list[tuple[object, ...]]:
        families = [(socket.AF_INET6 if ":" in each else socket.AF_INET, each) for each in addresses]
        return [(family, 0, 0, "", (address, port)) for family, address in families]

    monkeypatch.setattr(socket, "getaddrinfo", look_up)


def searched(port: int) -> HostSearch:
    search = HostSearch.of(f"tcp://broker.test:{port}")
    wait_until(lambda: search.is_done, "the end of the search")
    search.consume_signal()
    search.close()
    return search


def test_a_dead_address_does_not_hide_the_one_that_answers(monkeypatch: pytest.MonkeyPatch, port: int) -> None:
    answer(monkeypatch, DEAD, ALIVE)
    assert str(searched(port).resolved_endpoint) == f"tcp://{ALIVE}:{port}"


@pytest.mark.slow
def test_an_address_that_never_answers_delays_the_next_one_only_a_little(
    monkeypatch: pytest.MonkeyPatch, port: int
) -> None:
    begin = host_search._start_connect
    silent = socket.socket()  # never connected, as if the network swallowed everything
    silent.bind((DEAD, 0))
    silent.listen(0)
    full = [begin((socket.AF_INET, *silent.getsockname())) for _ in range(4)]  # further ones get no answer
    monkeypatch.setattr(
        host_search,
        "_start_connect",
        lambda place: begin((socket.AF_INET, *silent.getsockname()) if place[1] == DEAD else place),
    )
    answer(monkeypatch, DEAD, ALIVE)
    assert str(searched(port).resolved_endpoint) == f"tcp://{ALIVE}:{port}"
    for each in (silent, *full):
        each.close()


def test_ipv4_comes_first_as_it_always_did(monkeypatch: pytest.MonkeyPatch, port: int) -> None:
    answer(monkeypatch, "::1", ALIVE)
    assert [host for _, host, _ in host_search.resolve_host("localhost", port)] == [ALIVE, "::1"]


def test_it_says_why_there_is_none(monkeypatch: pytest.MonkeyPatch, port: int) -> None:
    answer(monkeypatch, DEAD, "127.0.0.23")
    assert searched(port).failure_reason == "no address of broker.test answers (Connection refused)"

    def unknown(*_: object, **__: object) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    assert searched(port).failure_reason == "this machine knows no host broker.test (Name or service not known)"
