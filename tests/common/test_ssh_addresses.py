"""Addresses that lead through ssh: each is written in one way, or refused with the cause."""

import pytest

from penstock.common.errors import InvalidArgument
from penstock.common.text.endpoints import read_all, to_listen
from penstock.common.text.ssh_addresses import SshAddress, read_ssh, to_reach

READ = {
    "ssh://login.example.org": SshAddress("login.example.org"),
    "SSH://ana@login:2222/": SshAddress("login", "ana", "2222"),
    "ssh://[::1]:22/scratch/x/": SshAddress("::1", port="22", folder="/scratch/x"),
    "ssh://login/~/my%20waves": SshAddress("login", folder="my waves"),
    "ssh://login/~": SshAddress("login", folder="."),
    "ssh://UNI\\ana@login?penstock=/opt/c++/penstock&context=lab": SshAddress(
        "login", "UNI\\ana", penstock="/opt/c++/penstock", context="lab"
    ),
}
REFUSED = {
    "ssh://": "it has no host",
    "ssh://*": "'*' is not a host that you can log in to",
    "ssh://-oProxyCommand=x": "is neither an address nor the name of a host",
    "ssh://-l@login": "'-l' is not a valid user name",
    "ssh://login:ssh": "'ssh' is not a valid port",
    "ssh://login?folder=x": "it has the unknown option 'folder'",
    "ssh://login/a%0Ab": "has a control character",
}


@pytest.mark.parametrize("text", READ)
def test_an_address_says_machine_user_and_daemon(text: str) -> None:
    assert read_ssh(text) == READ[text]
    assert read_ssh(str(READ[text])) == READ[text]


@pytest.mark.parametrize("text", REFUSED)
def test_what_leads_nowhere_is_refused(text: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        to_reach(text, "--endpoint")
    assert REFUSED[text] in caught.value.message
    assert '"ssh://ana@login.example.org"' in caught.value.hint


def test_a_password_is_refused_and_not_repeated() -> None:
    with pytest.raises(InvalidArgument) as caught:
        to_reach("ssh://ana:secret@login")
    assert "secret" not in f"{caught.value.message} {caught.value.hint}"


def test_they_stand_in_lists_with_other_addresses() -> None:
    text = "ssh://a, ssh://b@c/~/d tcp://e:1,10.0.0.1:2"
    assert read_all([text], "endpoint", to_reach) == ["ssh://a", "ssh://b@c/~/d", "tcp://e:1", "tcp://10.0.0.1:2"]


def test_no_daemon_listens_there() -> None:
    with pytest.raises(InvalidArgument, match="a broker cannot listen on an ssh address"):
        to_listen("ssh://login", "listen")
