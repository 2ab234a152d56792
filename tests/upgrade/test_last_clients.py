"""A client of the last release works with today's broker, and today's client with a broker of the last release."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from penstock.cli.local.private_daemon import PrivateDaemon

from .old_release import LAST, unpack_release

pytestmark = pytest.mark.slow

APPLICATION = Path(__file__).parents[1] / "client" / "programs" / "application.py"
RUN_S = 60.0


def run_application(daemon: PrivateDaemon, **variables: str) -> None:
    command = [sys.executable, str(APPLICATION), daemon.endpoint]
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, timeout=RUN_S)
    assert done.returncode == 0, done.stdout + done.stderr


def test_a_client_of_the_last_release_works_with_this_broker(tmp_path: Path) -> None:
    release = unpack_release(tmp_path, LAST)
    with PrivateDaemon() as daemon:
        run_application(daemon, PYTHONPATH=str(release.path))


def test_this_client_works_with_a_broker_of_the_last_release(tmp_path: Path) -> None:
    daemon = PrivateDaemon()
    daemon.program = unpack_release(tmp_path, LAST).program
    with daemon:
        run_application(daemon)
