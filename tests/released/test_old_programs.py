"""Programs that were written for an earlier release, with today's package."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from upgrade.old_release import FIFTH, FOURTH, LAST, PREVIEW, RELEASES, SIXTH, THIRD, OldRelease, unpack_release

from penstock.cli.local.private_daemon import PrivateDaemon

pytestmark = pytest.mark.slow

PROGRAMS = Path(__file__).parents[1] / "client" / "programs"
RUN_S = 60.0


def play(daemon: PrivateDaemon, release: OldRelease | None, program: str, **variables: str) -> None:
    """Run a program with this release. None: with today's package."""
    environment = {**os.environ, **variables} | ({} if release is None else {"PYTHONPATH": str(release.path)})
    command = [sys.executable, str(PROGRAMS / program), daemon.endpoint]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=RUN_S, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("version", RELEASES)
def test_clients_of_earlier_releases_work_with_this_daemon(version: str, tmp_path: Path) -> None:
    release = unpack_release(tmp_path, version)
    with PrivateDaemon() as daemon:
        play(daemon, release, "application.py")


@pytest.mark.long
def test_a_client_that_knows_no_tuples_reads_lists_if_its_pool_is_told(tmp_path: Path) -> None:
    with PrivateDaemon() as daemon:
        play(daemon, unpack_release(tmp_path, PREVIEW), "reads_tuples.py")


@pytest.mark.long_except(LAST)
@pytest.mark.parametrize("version", [THIRD, FOURTH, FIFTH, SIXTH, LAST])
def test_this_client_works_with_a_daemon_of_an_earlier_release(version: str, tmp_path: Path) -> None:
    daemon = PrivateDaemon()
    daemon.program = unpack_release(tmp_path, version).program
    with daemon:
        play(daemon, None, "application.py")
