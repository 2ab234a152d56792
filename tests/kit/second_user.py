"""Lets a test that runs as root try its own broker's sockets as another system user.

`python -m kit.second_user USER ENDPOINT...` prints a JSON object that says how each endpoint has answered.
"""

import encodings.idna  # noqa: F401  The other user may be unable to read Python's files.
import json
import os
import subprocess
import sys
from contextlib import suppress

import psutil
import pytest

from kit import zmtp
from kit.project import ROOT
from penstock.protocol import wire

USER = 4242  # This id needs no account.
OTHER_USER = 4343
# Runs a command as USER, who may read all files, so that it can start this Python.
AS_USER = (
    "setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups", "--inh-caps=+dac_read_search",
    "--ambient-caps=+dac_read_search",
)  # fmt: skip


def can_become_others():
    """Return whether this process is root, in a user namespace that has the ids of other users."""
    with suppress(OSError), open("/proc/self/uid_map") as ranges:
        return os.geteuid() == 0 and sum(int(line.split()[2]) for line in ranges) > OTHER_USER
    return False


needs_second_user = pytest.mark.skipif(not can_become_others(), reason="only root can act as a second system user")


def list_sockets(*pids):
    """Return the endpoints at which these processes and their descendants listen."""
    parents = [psutil.Process(pid) for pid in pids]
    endpoints = set()
    for process in [*parents, *(child for parent in parents for child in parent.children(recursive=True))]:
        with suppress(psutil.NoSuchProcess, FileNotFoundError):
            for listener in process.net_connections("tcp"):
                if listener.status == psutil.CONN_LISTEN:
                    host = {"0.0.0.0": "127.0.0.1", "::": "[::1]", "::1": "[::1]"}.get(listener.laddr.ip)
                    endpoints.add(f"tcp://{host or listener.laddr.ip}:{listener.laddr.port}")
            for listener in process.net_connections("unix"):
                # A name with "@" only marks that a pool is starting, and carries no data.
                if listener.laddr and not listener.laddr.startswith("@"):
                    endpoints.add(f"ipc://{os.path.join(process.cwd(), listener.laddr)}")
    return sorted(endpoints)


def try_sockets(user, endpoints):
    """Return a dictionary with the result of `try_socket` for each endpoint, as seen by this user."""
    command = [sys.executable, "-P", "-m", "kit.second_user", str(user), *endpoints]
    done = subprocess.run(
        command, env={**os.environ, "PYTHONPATH": str(ROOT / "tests")}, capture_output=True, text=True, timeout=120
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def try_socket(endpoint):
    """Return how far a client without a key gets: "ok", "handshake", or the way in which it is kept out."""
    try:
        connection = zmtp.dial(endpoint)
    except PermissionError:
        return "closed file"

    with connection, suppress(ConnectionError, EOFError):
        connection.sendall(zmtp.greeting(b"NULL"))
        greeting = receive(connection, 5)
        if greeting == b"HTTP/":
            return try_http(endpoint)
        greeting += receive(connection, zmtp.GREETING_BYTES - 5)
        if b"CURVE" in greeting:
            return "needs a key"

        # A socket that has admitted the connection says what it is. Only the socket for clients answers `hello`.
        if b"ROUTER" not in receive_frame(connection):
            return "handshake"
        connection.sendall(zmtp.frame(b"\x05READY" + zmtp.metadata({"Socket-Type": b"DEALER"}), zmtp.COMMAND))
        magic, header = wire.request("hello", 0, {"version": 1, "read_only": True})
        connection.sendall(zmtp.frame(magic, zmtp.MORE) + zmtp.frame(header))
        connection.settimeout(5)
        try:
            return wire.parse_reply([receive_frame(connection), receive_frame(connection)]).status
        except TimeoutError:
            return "handshake"
    return "disconnected"


def try_http(endpoint):
    with zmtp.dial(endpoint) as connection:
        connection.sendall(f"GET /v1/queues HTTP/1.1\r\nHost: {endpoint.removeprefix('tcp://')}\r\n\r\n".encode())
        return receive(connection, 12).decode()


def receive(connection, count):
    data = b""
    while len(data) < count:
        part = connection.recv(count - len(data))
        if not part:
            raise EOFError
        data += part
    return data


def receive_frame(connection):
    flags = receive(connection, 1)[0]
    return receive(connection, int.from_bytes(receive(connection, 8 if flags & zmtp.LONG else 1)))


def become(user):
    os.setgroups([])
    os.setgid(user)
    os.setuid(user)


if __name__ == "__main__":
    become(int(sys.argv[1]))
    json.dump({endpoint: try_socket(endpoint) for endpoint in sys.argv[2:]}, sys.stdout)
