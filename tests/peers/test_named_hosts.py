"""Where the other nodes are, by the names of their hosts."""

import socket

import pytest
from kit.waiting import wait_until

from penstock.common.sockets import host_search
from penstock.peers.transport import named_hosts
from penstock.peers.transport.named_hosts import NamedHosts

LISTEN, PUBLISH = "tcp://n2:7471", "tcp://n2:7472"


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """What the name server says now."""
    known: dict[str, str] = {}

    def addresses_of(host: str, port: int) -> list[host_search.HostAddress]:
        if host not in known:
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return [(socket.AF_INET, known[host], port)]

    monkeypatch.setattr(host_search, "resolve_host", addresses_of)
    for pause in ("POLL_INTERVAL_S", "REFRESH_S", "RETRY_S"):
        monkeypatch.setattr(named_hosts, pause, 0.0)
    return known


def test_a_name_is_looked_up_until_there_is_a_connection_and_may_lead_elsewhere_meanwhile(
    names: dict[str, str],
) -> None:
    hosts = NamedHosts()
    assert hosts.resolve(LISTEN, LISTEN) is None
    wait_until(lambda: not hosts.poll_moved({2: LISTEN}) and hosts.reasons, "the reason")
    assert hosts.reasons == {LISTEN: "this machine knows no host n2 (unknown)"}
    for address in ("10.0.0.2", "10.0.0.3"):
        names["n2"] = address
        assert wait_until(lambda: hosts.poll_moved({2: LISTEN}), "another address") == [2]
        assert hosts.resolve(PUBLISH, LISTEN) == f"tcp://{address}:7472"
        assert not hosts.reasons
    hosts.close()


def test_a_name_that_leads_back_to_this_machine_is_reported(names: dict[str, str]) -> None:
    names["n2"] = "127.0.1.1"
    hosts = NamedHosts()
    wait_until(lambda: hosts.poll_moved({2: LISTEN}), "its address")
    wait_until(lambda: hosts.poll_moved({2: LISTEN}) or hosts.reasons, "the reason")
    assert hosts.reasons == {LISTEN: "on this machine, n2 is 127.0.1.1: see /etc/hosts"}
    hosts.close()


def test_an_address_is_taken_as_it_is() -> None:
    hosts = NamedHosts()
    assert hosts.resolve("tcp://10.0.0.2:7471", "tcp://10.0.0.2:7471") == "tcp://10.0.0.2:7471"
    assert hosts.poll_moved({2: "tcp://10.0.0.2:7471"}) == []
