"""What keeps a broker from listening may pass, so systemd has to start it again: it does not after exit code 2."""

import os
import socket
from contextlib import closing
from pathlib import Path

import pytest
from kit.command_line import run_command

from penstock.cli.local.ports import ReservedPorts

pytestmark = pytest.mark.slow

PEER = '[[cluster.peer]]\nid = 1\nclient = "{client}"\nlisten = "{listen}"\npublish = "{publish}"\n'


@pytest.mark.parametrize("key", ["client", "listen", "publish"])
def test_a_port_in_use_ends_the_daemon_with_another_exit_code_than_a_wrong_configuration(
    key: str, tmp_path: Path
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other, closing(ReservedPorts()) as ports:
        taken = f"tcp://127.0.0.1:{other.getsockname()[1]}"
        places = {name: ports.endpoint() for name in ("client", "listen", "publish")} | {key: taken}
        config = tmp_path / "daemon.toml"
        config.write_text(PEER.format(**places))
        done = run_command(["serve", "--config", str(config), "--data", str(tmp_path / "data")], b"", os.environ, 60)
    assert done.returncode == 1, done.stderr
    assert f"error: cannot listen on {taken}: Address already in use".encode() in done.stderr
