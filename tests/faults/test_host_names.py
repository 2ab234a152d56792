"""Looking up the name of a host that is down can take very long. Nodes and clients reach the others meanwhile."""

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from penstock.cli.local.private_daemon import PrivateDaemon

pytestmark = pytest.mark.slow

TESTS = Path(__file__).parents[1]
LONG = {"RES_OPTIONS": "timeout:30 attempts:1"}  # seconds; what these programs wait for has to come much earlier

# They end at once: libzmq would wait for the end of the lookup.
NODES = """
import os
from kit.peers import Node, join
from penstock.peers.transport.transport import PeerAddress
nodes = Node(1), Node(2)
for node in nodes:
    node.transport.add_peer(3, PeerAddress("tcp://down.invalid:1", "tcp://down.invalid:2"))
input()  # until the lookup has begun
join(*nodes)
os._exit(0)
"""
CLIENT = """
import os, sys
import penstock
client = penstock.connect(["tcp://down.invalid:1", sys.argv[1]], retry_for=20)
client.status()
os._exit(0)
"""


@pytest.fixture
def name_server(tmp_path: Path) -> Iterator[socket.socket]:
    """It never answers. Needs root."""
    pid = os.getpid()
    address = f"127.{pid >> 16 & 255}.{pid >> 8 & 255}.{pid & 255 or 1}"
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        try:
            server.bind((address, 53))
            subprocess.run(["unshare", "--mount", "true"], check=True, capture_output=True)
        except (OSError, subprocess.CalledProcessError) as fault:
            pytest.skip(f"a name server cannot be made here: {fault}")
        server.settimeout(20)
        (tmp_path / "resolv.conf").write_text(f"nameserver {address}\n")
        yield server


@pytest.mark.long_except("client")
@pytest.mark.parametrize("program", [NODES, CLIENT], ids=["nodes", "client"])
def test_a_lookup_that_takes_long_delays_no_other_connection(
    name_server: socket.socket, tmp_path: Path, program: str
) -> None:
    with PrivateDaemon() as daemon:
        mount = f'mount --bind {tmp_path}/resolv.conf /etc/resolv.conf && exec "$@"'
        command = ["unshare", "--mount", "sh", "-c", mount, "sh", sys.executable, "-c", program, daemon.endpoint]
        environment = {**os.environ, **LONG, "PYTHONPATH": str(TESTS)}
        with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, text=True) as process:
            assert b"down" in name_server.recv(512)
            process.communicate("\n", timeout=25)
    assert process.returncode == 0
