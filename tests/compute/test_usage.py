"""What a process uses, with all that it has started."""

import os
import signal
import subprocess
import sys
from dataclasses import replace

import pytest
from kit.waiting import wait_until

from penstock.client.types.info import WorkerInfo
from penstock.compute.pool.config import PoolConfig, plan_of
from penstock.compute.pool.pool import make_initial_state
from penstock.compute.pool.reporter import info_of, workers_of
from penstock.compute.process.process_table import find_family
from penstock.compute.process.usage import Usage, UsageMeter

BUSY = "for _ in range(10**9): pass"  # for half a minute, if nobody ends it
PARENT = f"import subprocess, sys; sys.stdin.read(); subprocess.run([sys.executable, '-c', {BUSY!r}])"


@pytest.mark.slow
def test_the_meter_counts_the_processes_that_a_process_has_started() -> None:
    meter = UsageMeter()
    with subprocess.Popen([sys.executable, "-c", PARENT], stdin=subprocess.PIPE, start_new_session=True) as process:
        try:
            assert meter.measure(0, [process.pid]).cpu_percent is None
            alone = meter.measure(0, [process.pid]).memory_bytes or 0
            assert process.stdin is not None
            process.stdin.close()  # only now may it start its child
            wait_until(lambda: len(find_family(process.pid)) == 2, "its child to start")
            wait_until(lambda: (meter.measure(0, [process.pid]).cpu_percent or 0) > 0, "its child to compute")
            assert (meter.measure(0, [process.pid]).memory_bytes or 0) > alone
        finally:
            os.killpg(process.pid, signal.SIGKILL)
    assert meter.measure(0, [process.pid]) == Usage()


def test_a_rank_shows_its_oldest_job_and_how_many_there_are() -> None:
    state = make_initial_state(plan_of(PoolConfig(endpoint="", queue="work", tasks="sample_tasks", ranks=3, mpi=False)))
    call = {"ranks": [1], "queue": "work", "offset": 7, "jobs": 4, "task": "fetch", "since_ms": 20, "progress": None}
    call |= {"text": "x" * 1000}
    older = {**call, "offset": 5, "jobs": 1, "since_ms": 10, "task": "other", "progress": 0.5, "text": "half"}
    both = {**call, "ranks": [0, 2], "jobs": 1, "task": "wide"}
    state = replace(
        state, running=[call, older, both], processes={"workers": [os.getpid()] * 3, "ranks": [os.getpid()]}
    )
    wide, fetch, other = (row._replace(memory_bytes=None) for row in workers_of(state, UsageMeter()))
    assert fetch == WorkerInfo(1, 5, "work", 5, "other", 10, 0.5, "half")
    assert (wide.job, other.job, wide.jobs, len(wide.text)) == ("work/7", "work/7", 1, 200)


def test_a_pool_tells_the_hosts_of_its_ranks_once_it_knows_all() -> None:
    state = make_initial_state(plan_of(PoolConfig(endpoint="", queue="work", tasks="sample_tasks", ranks=2, mpi=False)))
    for known, told in (([], ()), (["n2"], ()), (["n1", "n2"], ("n1", "n2"))):
        info = info_of(replace(state, processes={"hosts": known}), UsageMeter())
        assert info.hosts == told
    assert (info.host_of(1), info.host_of(2)) == ("n2", info.host)
