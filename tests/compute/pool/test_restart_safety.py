"""`penstock pool restart` leaves a working service, whatever the new code does."""

import signal

import pytest
from kit.releases import shop  # noqa: F401
from kit.waiting import wait_until

pytestmark = pytest.mark.slow
# ruff: noqa: F811

UNPACKING = """
import tempfile
unpacked = tempfile.TemporaryDirectory(prefix="unpacked-", dir=HOME)
if (HOME / "pid").exists() and (HOME / "pid").read_text() == str(os.getpid()):
    run("successor", "successor")
"""


def test_a_restart_cleans_up_after_the_import_and_survives_the_warnings_of_slurm(shop):
    shop.release(1, more=UNPACKING)
    shop.start("--ranks=1")
    pool = shop.pools[-1]
    directories = {*shop.directory.glob("unpacked-*")}
    shop.write("pid", str(pool.pid))

    shop.release(2, more=UNPACKING)
    command = shop.begin_restart("")
    wait_until(shop.starts, "the successor imports its tasks")
    pool.send_signal(signal.SIGUSR1)
    pool.send_signal(signal.SIGUSR2)
    shop.open("successor")

    assert (command.wait(60), shop.submit().result(60)) == (0, 2)
    new_directories = {*shop.directory.glob("unpacked-*")}
    assert (len(new_directories), new_directories & directories) == (len(directories), set())
