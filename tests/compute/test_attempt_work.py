"""A stopped coroutine ends its own `multiprocessing` processes, and spares the ones that serve other jobs."""

import subprocess
import sys

import pytest
from kit.desk import desk, shared_daemon  # noqa: F401
from kit.waiting import wait_until

from penstock.compute.process.process_table import started_ticks
from penstock.compute.process.worker_exit import UNFINISHED

pytestmark = pytest.mark.slow

TASKS = """
    import asyncio, concurrent.futures, functools, multiprocessing, os, time
    from pathlib import Path
    import penstock

    def compute(name):
        Path(f"{name}.tmp").write_text(str(os.getpid()))
        os.rename(f"{name}.tmp", f"{name}.pid")
        for _ in range(4000):
            if os.path.exists(f"{name}.go"):
                return
            time.sleep(0.05)

    @functools.cache
    def shared(way):
        if way == "loky":
            from joblib.externals.loky import get_reusable_executor
            return get_reusable_executor(2)
        return multiprocessing.Pool(2) if way == "pool" else concurrent.futures.ProcessPoolExecutor(2)

    async def run(way, name):
        if way == "pool":
            result = shared(way).apply_async(compute, (name,))
            while not result.ready():
                await asyncio.sleep(0.05)
        elif way in ("executor", "loky"):
            await asyncio.get_running_loop().run_in_executor(shared(way), compute, name)
            await asyncio.wrap_future(shared("idle").submit(int))
        elif way:
            process = multiprocessing.get_context(way).Process(target=compute, args=(name,))
            process.start()
            while process.is_alive():
                await asyncio.sleep(0.05)
            assert process.exitcode == 0
        return os.getpid()

    together = penstock.task(queue=QUEUE, name="together", concurrency=4, max_failures=1)(run)
    alone = penstock.task(queue=QUEUE, name="alone", max_failures=1)(run)
"""


def long(*values):
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.fixture
def log(desk):  # noqa: F811
    desk.write("work.py", TASKS)
    return desk.pool("--tasks=work", "--no-mpi", "--cancel-grace=2s")


def start(desk, way, name, task="together"):  # noqa: F811
    """Return a running job, and the pid of the process that computes for it."""
    job, path = desk.client.submit(desk.queue, {"way": way, "name": name}, task=task), desk.directory / f"{name}.pid"
    wait_until(path.exists, "the computation has started")
    return job, int(path.read_text())


def next_worker(desk):  # noqa: F811
    return desk.client.submit(desk.queue, {"way": "", "name": ""}, task="together").result(60)


@pytest.mark.long
@pytest.mark.parametrize("way", [long("fork"), long("spawn"), "forkserver"])
def test_only_the_process_of_the_stopped_attempt_is_killed(desk, log, way):  # noqa: F811
    (job, pid), (neighbour, _) = start(desk, way, "stopped"), start(desk, way, "neighbour")
    job.cancel()
    wait_until(lambda: started_ticks(pid) is None, "the process is gone")
    desk.write("neighbour.go", "")
    assert neighbour.result(60) == next_worker(desk)
    assert neighbour.describe().attempt == 1


@pytest.mark.parametrize("first", ["neighbour", long("stopped")])
@pytest.mark.parametrize("way", ["executor", long("pool"), long("loky")])
def test_a_call_in_a_shared_pool_ends_with_the_worker_after_the_other_jobs(desk, log, way, first):  # noqa: F811
    started = {name: start(desk, way, name) for name in dict.fromkeys([first, "neighbour", "stopped"])}
    (job, pid), (neighbour, _) = started["stopped"], started["neighbour"]
    job.cancel()
    wait_until(lambda: "its worker is replaced" in log.read_text(), "the worker has noticed the call")
    desk.write("neighbour.go", "")
    assert neighbour.result(60) != next_worker(desk)
    assert neighbour.describe().attempt == 1
    wait_until(lambda: started_ticks(pid) is None, "the process is gone")
    assert UNFINISHED not in log.read_text()


@pytest.mark.long
@pytest.mark.parametrize("way", ["forkserver", "executor"])
def test_a_coroutine_without_concurrency_takes_its_processes_along(desk, log, way):  # noqa: F811
    job, pid = start(desk, way, "stopped", "alone")
    job.cancel()
    wait_until(lambda: started_ticks(pid) is None, "the process is gone")


def test_an_attempt_can_call_another_interpreter():
    program = """if True:
        from concurrent.futures import InterpreterPoolExecutor
        from penstock.compute.rank.attempt_work import AttemptWork
        AttemptWork()
        with InterpreterPoolExecutor(1) as executor:
            assert executor.submit(abs, -1).result() == 1
    """
    subprocess.run([sys.executable, "-c", program], check=True, timeout=100)
