"""Pools work under the conditions of a container."""

import subprocess

import psutil
import pytest
from kit.waiting import wait_for_log, wait_until

from penstock.cli.local.processes import PENSTOCK

pytestmark = pytest.mark.slow

TASK = """
    import os, penstock
    @penstock.task(queue=QUEUE)
    def version():
        return "one", os.popen("true & echo $!").read().strip()
"""


def unshared(*options):
    """Return the start of a command line that runs a program in new namespaces."""
    if subprocess.run([*(words := ("unshare", "--map-root-user", *options)), "true"]).returncode:
        pytest.skip("this system has no user namespaces")
    return words


def test_a_pool_that_is_process_1_reaps_orphans_and_stops_on_a_signal(desk):
    desk.write("model.py", TASK)
    desk.pool("--tasks=model", program=(*unshared("--pid", "--kill-child", "--mount-proc"), *PENSTOCK))
    (first,) = psutil.Process(desk.pools[0].pid).children()
    orphan = desk.directory / f"/proc/{first.pid}/root/proc" / desk.client.call(desk.queue, {}, timeout=60)[1]
    assert orphan.with_name("1").exists()
    wait_until(lambda: not orphan.exists(), "the orphan is reaped")
    first.terminate()
    assert desk.pools[0].wait(60) == 0


@pytest.mark.long
def test_reload_polls_if_no_inotify_watches_are_left(desk):
    path = desk.write("model.py", TASK)
    limited = (*unshared(), "sh", "-c", 'echo 0 >/proc/sys/user/max_inotify_watches && exec "$@"', "sh")
    log = desk.pool("--tasks=model", "--reload", program=(*limited, *PENSTOCK))
    wait_for_log(log, "only once a second")
    path.write_text(path.read_text().replace("one", "three"))
    wait_until(lambda: log.read_text().count("ready for") == 2, "the pool has restarted")
    assert desk.client.call(desk.queue, {}, timeout=60)[0] == "three"
