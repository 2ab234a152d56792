"""An MPI pool on several hosts waits for an unreachable host. A stand-in for ssh runs both hosts on this machine."""

import os
import signal
import subprocess
import sys
from contextlib import suppress

import pytest
from kit.waiting import wait_until

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import stop
from penstock.compute.process.process_table import freeze

pytestmark = pytest.mark.slow

SSH = """#!/bin/bash
while [[ $1 = -* ]]; do shift; done
if [ -e "down-$1" ]; then exit 255; fi
echo $$ > "pid-$1"
eval exec "${@:2}"
"""
TASKS = """
import os, penstock

assert not os.path.exists("broken")

@penstock.task(queue="sizes", ranks="all")
def size(comm):
    return comm.size
"""
POOL = """
from penstock.cli.main import main
from penstock.compute.pool import host_outage

host_outage.OUTAGE_S, host_outage.PAUSE_S, host_outage.PROBE_S = {}, 0.2, 3
main()
"""


@pytest.mark.long
@pytest.mark.parametrize("case", ["the host returns", "the host stays away", "the tasks are broken"])
def test_a_pool_waits_only_for_an_unreachable_host(tmp_path, case):
    (tmp_path / "sizes.py").write_text(TASKS)
    (ssh := tmp_path / "ssh").write_text(SSH)
    ssh.chmod(0o700)
    fault = tmp_path / ("broken" if case == "the tasks are broken" else "down-127.0.0.3")
    with PrivateDaemon() as daemon, penstock.connect(daemon.endpoint) as client, (tmp_path / "log").open("w") as log:
        words = "pool start --tasks sizes --hosts 127.0.0.2:1,127.0.0.3:1 --ranks 2 --address 127.0.0.1"
        env = os.environ | {
            "HYDRA_LAUNCHER": "ssh",
            "HYDRA_LAUNCHER_EXEC": str(ssh),
            "PENSTOCK_ENDPOINT": daemon.endpoint,
        }
        program = POOL.format(1 if case == "the host stays away" else 600)
        pool = subprocess.Popen([sys.executable, "-c", program, *words.split()], cwd=tmp_path, env=env, stderr=log)
        try:
            assert client.submit("sizes", {}, create=True).result(60) == 2
            fault.touch()
            proxy = int((tmp_path / "pid-127.0.0.3").read_text())
            for pid in {proxy, *freeze(proxy)}:
                with suppress(ProcessLookupError):  # It may have died with its parent.
                    os.kill(pid, signal.SIGKILL)
            if case != "the host returns":
                assert pool.wait(90) == 1
                expected = "died 3 times" if case == "the tasks are broken" else "could not reach 127.0.0.3 for 1 s"
                assert expected in (tmp_path / "log").read_text()
                return
            job = client.submit("sizes", {})
            wait_until(
                lambda: [(it.phase, it.in_hand) for it in client.pools()] == [("waiting for 127.0.0.3", 0)],
                "the wait",
                60,
            )
            assert "is waiting for 127.0.0.3" in str(job.explain())
            fault.unlink()
            assert job.result(60) == 2
            wait_until(lambda: client.pools()[0].phase == "ready", "the end of the wait")
        finally:
            stop(pool)
            print((tmp_path / "log").read_text())  # noqa: T201
