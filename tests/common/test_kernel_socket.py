"""What the kernel tells about a connection, and that nobody closes another one by mistake."""

import contextlib
import os
import resource
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from kit.waiting import wait_until

from penstock.common.sockets.kernel_socket import KernelSocket

Pair = tuple[socket.socket, socket.socket]


def connect(family: int, folder: Path) -> Pair:
    """Both ends of a new connection: that of the broker and that of the client."""
    address: object = ("127.0.0.1", 0) if family == socket.AF_INET else str(folder / "socket")
    with socket.socket(family) as listener:
        listener.bind(address)  # type: ignore[arg-type]
        listener.listen()
        client = socket.socket(family)
        client.connect(listener.getsockname())
        return listener.accept()[0], client


@pytest.fixture(params=[socket.AF_INET, socket.AF_UNIX], ids=["tcp", "ipc"])
def pair(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Pair]:
    daemon, client = connect(request.param, tmp_path)
    with daemon, client:
        yield daemon, client


def test_a_connection_is_closed_by_its_descriptor(pair: Pair) -> None:
    daemon, client = pair
    found = KernelSocket.of(daemon.fileno())
    assert found is not None
    found.shut_down()
    assert client.recv(1) == b""
    assert daemon.fileno() >= 0, "the descriptor stays that of libzmq"


def test_a_connection_that_has_taken_the_last_descriptor_is_known_all_the_same(pair: Pair) -> None:
    daemon, client = pair
    assert KernelSocket.of(client.fileno()) is not None  # from then on there is a reserve
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    taken = [os.dup(0)]
    highest = max(int(each.name) for each in Path("/proc/self/fd").iterdir())  # the reserve is one of them
    resource.setrlimit(resource.RLIMIT_NOFILE, (highest + 50, hard))
    try:
        with contextlib.suppress(OSError):  # there are too many
            while True:
                taken.append(os.dup(0))
        found = KernelSocket.of(daemon.fileno())
        assert found is not None
        found.shut_down()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
        for fd in taken:
            os.close(fd)
    assert client.recv(1) == b""


def test_a_descriptor_that_another_connection_has_now_is_left_alone(pair: Pair) -> None:
    daemon, client = pair
    former = socket.socketpair()
    found = KernelSocket.of(former[0].fileno())
    assert found is not None
    fd = former[0].detach()
    former[1].close()
    os.dup2(daemon.fileno(), fd)  # what the kernel does when libzmq closes it and accepts the next connection
    try:
        found.shut_down()
        assert found.count_received_bytes() == 0
        assert found.count_outgoing_bytes() == (None, 0)
        client.sendall(b"x")
        assert daemon.recv(1) == b"x"
    finally:
        os.close(fd)


def test_a_file_that_is_no_socket_is_none(tmp_path: Path) -> None:
    with (tmp_path / "file").open("w") as file:
        assert KernelSocket.of(file.fileno()) is None
    assert KernelSocket.of(-1) is None


def test_the_kernel_knows_what_the_other_side_has_read(pair: Pair) -> None:
    daemon, client = pair
    found = KernelSocket.of(daemon.fileno())
    assert found is not None
    daemon.sendall(bytes(10_000))
    received = 0
    while received < 10_000:
        received += len(client.recv(10_000))
    wait_until(lambda: found.count_outgoing_bytes()[1] == 0, "everything has arrived")
    client.sendall(bytes(500))
    if daemon.family == socket.AF_INET:
        assert found.count_outgoing_bytes()[0] == 10_000
        wait_until(lambda: found.count_received_bytes() == 500, "the kernel counts it")
    daemon.setblocking(False)
    with pytest.raises(BlockingIOError):
        list(iter(lambda: daemon.send(bytes(1 << 20)), 0))  # until nothing fits any more
    assert found.count_outgoing_bytes()[1] > 0


def test_a_small_reply_over_ipc_that_was_not_read_yet_holds_nobody_back(tmp_path: Path) -> None:
    daemon, client = connect(socket.AF_UNIX, tmp_path)
    with daemon, client:
        found = KernelSocket.of(daemon.fileno())
        assert found is not None
        daemon.sendall(bytes(100))
        assert found.count_outgoing_bytes() == (None, 0)
