"""Endpoints as people write them: each means what it says, or is refused with the cause and a right example."""

import random
import re
import string

import pytest

from penstock.common.errors import InvalidArgument
from penstock.common.text.endpoints import parse, read_all, to_connect, to_listen

LONG = "x" * 64
SAME = {
    "tcp://127.1:7470": ["tcp://127.0.0.1:7470"],
    "tcp://10.0.0.1:7470": ["tcp://10.0.0.1:7470"],
    " tcp://10.0.0.1:7470\n": ["tcp://10.0.0.1:7470"],
    "localhost:7470": ["tcp://localhost:7470"],
    "TCP://my_service:1": ["tcp://my_service:1"],
    "[::1]:7470": ["tcp://[::1]:7470"],
    "tcp://[fe80::1%eth0]:7470": ["tcp://[fe80::1%eth0]:7470"],
    "tcp://a:1,tcp://b:2": ["tcp://a:1", "tcp://b:2"],
    "a:1, b:2 ,ipc:///run/c": ["tcp://a:1", "tcp://b:2", "ipc:///run/c"],
    "tcp://a:1 tcp://b:2": ["tcp://a:1", "tcp://b:2"],
    "ipc:///run/a socket, or two": ["ipc:///run/a socket, or two"],
}
WRONG = {
    "tcp://127.0.0,1:7470": "tcp://127.0.0.1:7470",
    "127.0.0,1:7470": "tcp://127.0.0.1:7470",
    "tcp://127.0.0:7470": "tcp://127.0.0.1:7470",
    "tcp://127.0.0.256:7470": "tcp://127.0.0.1:7470",
    "tcp://0:7470": "tcp://127.0.0.1:7470",
    "tcp://10.0.0.1:7470/": "tcp://10.0.0.1:7470",
    "tcp://10.0.0.1": "tcp://10.0.0.1:7470",
    "tcp://broker": "tcp://broker:7470",
    "http://broker:7475/queues": "tcp://broker:7470",
    "::1": "tcp://[::1]:7470",
    "tcp://::1:7470": "tcp://[::1]:7470",
    "tcp://broker:65536": "tcp://127.0.0.1:7470",
    "tcp://user@broker:1": "tcp://127.0.0.1:7470",
    f"tcp://{LONG}:1": "tcp://127.0.0.1:7470",
    "tcp://-x:1": "tcp://127.0.0.1:7470",
    "ipc://": "ipc:///run/penstock/socket",
    "": "tcp://127.0.0.1:7470",
}


@pytest.mark.parametrize("text", SAME)
def test_an_ordinary_way_to_write_it_works(text: str) -> None:
    for read in (to_connect, to_listen):
        assert read_all([text], "listen", read) == SAME[text]


@pytest.mark.parametrize("text", WRONG)
def test_what_may_mean_something_else_is_refused_with_a_right_example(text: str) -> None:
    for read in (to_connect, to_listen):
        with pytest.raises(InvalidArgument) as caught:
            read_all([text], "listen", read)
        assert caught.value.message.startswith(f"listen is {text!r:.80}")
        assert f'"{WRONG[text]}"' in caught.value.hint


def test_only_who_listens_may_leave_host_and_port_open() -> None:
    for text in ("tcp://*:7470", "tcp://127.0.0.1:*", "tcp://127.0.0.1:0"):
        assert to_listen(text, "listen") == text
        with pytest.raises(InvalidArgument, match="a client needs the host and its port"):
            to_connect(text)


@pytest.mark.slow
def test_a_typing_error_never_makes_a_host_of_other_characters() -> None:
    """Whatever is changed in a right one: what is accepted has an address or the name of a host."""
    chance = random.Random(7)
    accepted = 0
    for _ in range(2_000):
        letters = [*chance.choice(["tcp://127.0.0.1:7470", "tcp://node-1.lab:7470", "tcp://[::1]:7470"])]
        letters[chance.randrange(len(letters))] = chance.choice(string.printable)
        try:
            endpoints = read_all(["".join(letters)], "listen", to_listen)
        except InvalidArgument:
            continue
        accepted += 1
        for endpoint in map(parse, endpoints):
            assert re.fullmatch(r"[\w.-]+|[0-9a-f:]+|\*", endpoint.host, re.ASCII)
            assert not re.fullmatch(r"[\d.]+", endpoint.host) or endpoint.host.count(".") == 3
    assert accepted > 100
