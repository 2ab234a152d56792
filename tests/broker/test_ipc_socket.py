"""The socket of a broker in the file system."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from penstock.cli.local.private_daemon import PrivateDaemon

pytestmark = pytest.mark.slow


@pytest.fixture
def socket(tmp_path: Path) -> Iterator[Path]:
    """Made with the umask of the unit for systemd."""
    before = os.umask(0o077)
    yield tmp_path / "socket"
    os.umask(before)


@pytest.mark.long_except("-384")
@pytest.mark.parametrize(("settings", "mode"), [("[security]\nauth = true\n", 0o666), ("", 0o600)])
def test_all_accounts_may_connect_if_a_client_needs_a_key(socket: Path, settings: str, mode: int) -> None:
    with PrivateDaemon(settings, listen=f"ipc://{socket}"):
        assert socket.stat().st_mode & 0o666 == mode
