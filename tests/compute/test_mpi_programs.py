"""Existing MPI programs give the same answers in a pool as under mpiexec or plain Python."""

import os
import re
import subprocess
import sys
from contextlib import contextmanager
from functools import partial

import pytest
from kit import mpi
from kit.waiting import wait_until

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK, stop

pytestmark = [pytest.mark.mpi, pytest.mark.slow]
MPIEXEC = mpi.BIN / "mpiexec"


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    directory = tmp_path_factory.mktemp("programs")
    mpi.install(directory)
    return directory


@pytest.fixture
def shell(home):
    return partial(subprocess.check_output, shell=True, cwd=home, text=True, timeout=120)


@contextmanager
def pool_in(directory, *options, **variables):
    with PrivateDaemon() as daemon, penstock.connect(daemon.endpoint) as client:
        command = [*PENSTOCK, "pool", "start", "--endpoint", daemon.endpoint, f"--state-dir={directory}", *options]
        pool = subprocess.Popen(command, cwd=directory, env=os.environ | variables)
        try:
            wait_until(lambda: [each.phase for each in client.pools()] == ["ready"], "the pool", 90)
            yield client
        finally:
            stop(pool)


@pytest.fixture(scope="module")
def client(home):
    with pool_in(home, "--tasks=program_tasks", "--ranks=4") as client:
        yield client


@pytest.fixture
def fresh(home):
    """Start a pool for a test that counts processes. A shared pool has worlds that earlier tests have partly spent."""
    with pool_in(home, "--tasks=program_tasks", "--ranks=2") as client:
        yield client


def call(client, task, ranks=None, **arguments):
    return client.submit("programs", arguments, task=task, **({"ranks": ranks} if ranks else {})).result(120)


@pytest.mark.long
@pytest.mark.parametrize("runs", [mpi.RUNS, mpi.RUNS + mpi.SAMPLER_RUNS], ids=["plain", "UltraNest"])
def test_concurrent_jobs_of_mixed_sizes_give_the_answers_of_mpiexec(client, shell, runs):
    assert mpi.in_pool(client, runs) == mpi.under_mpiexec(shell, MPIEXEC, runs)


@pytest.mark.long
def test_programs_that_leave_nothing_behind_run_in_the_same_processes(fresh):
    assert len({call(fresh, "run", name=name, x=1)[1] for name in [*mpi.CLEAN] * 2}) == 1


@pytest.mark.long
@pytest.mark.parametrize("name", mpi.UNTIDY)
def test_what_a_job_leaves_behind_does_not_reach_the_next_job(client, shell, name):
    ranks = mpi.UNTIDY[name]
    (_, first_pid), (answer, second_pid) = (call(client, "run", ranks, name=name, x=x) for x in (1, 2))
    assert [answer] == [*mpi.under_mpiexec(shell, MPIEXEC, [(name, ranks, 2)]).values()]
    assert first_pid != second_pid


@pytest.mark.long
def test_files_that_a_job_leaves_open_are_complete_when_it_is_done(client, home):
    for x in (1, 2):
        assert call(client, "run", name="open_files", x=x)[0] is False
        files = [home / f"{name}-{rank}" for name in ("script", "printed", "compiled") for rank in (0, 1)]
        assert [file.read_text() for file in files] == [str(x)] * 6


START = """
import atexit, io, logging, os, sys, threading, time
from concurrent.futures import ThreadPoolExecutor
from mpi4py import MPI
name = f"out{MPI.COMM_WORLD.rank}"
def write(delay=0):
    time.sleep(delay)
    with open(name, "a") as file:
        file.write("written")
print("started", flush=True)
"""
HABITS = {
    "exit handler": "atexit.register(write); atexit.unregister(atexit.register(lambda: write()))",
    "thread": "threading.Thread(target=write, args=[0.2]).start()",
    "executor": "sys.kept = ThreadPoolExecutor(); sys.kept.submit(write, 0.2)",
    "wrapper": "sys.stdout = io.TextIOWrapper(sys.stdout.buffer); write()",
    "detached": "sys.stdout = io.TextIOWrapper(sys.stdout.detach()); write()",
    "descriptor": "sys.stdout = os.fdopen(1, 'w', 1); write()",
    "dup2": "os.dup2(os.open(name, os.O_CREAT | os.O_WRONLY), 1); os.system('printf written')",
    "logging": "logging.basicConfig(filename=name); logging.warning('written')",
    "closed log": "logging.basicConfig(filename=name, filemode='w'); logging.warning('written'); logging.shutdown()",
    "log stream": "logging.basicConfig(stream=open(name, 'w')); logging.warning('written')",
    "finalizer": "kept = type('Saver', (), {'__del__': lambda _, open=open: open(name, 'w').write('written')})()",
    "weak reference": "import weakref; weakref.finalize(write, write)",
    "attribute": "MPI.COMM_SELF.Set_attr(MPI.Comm.Create_keyval(delete_fn=lambda *_: write()), 1); MPI.Finalize()",
}


def with_script(directory, line):
    directory.mkdir(exist_ok=True)
    (directory / "script.py").write_text(START + line)
    return str(directory)


def files_in(directory):
    return {file.name: file.read_text() for file in directory.glob("out*")}


@pytest.mark.long
@pytest.mark.parametrize("habit", HABITS)
def test_a_job_ends_like_a_program(client, tmp_path, habit):
    subprocess.check_call([MPIEXEC, "-n", "2", sys.executable, "script.py"], cwd=with_script(tmp_path, HABITS[habit]))
    expected = files_in(tmp_path)
    assert len(expected) == 2
    for name in "ab":
        call(client, "script", directory=with_script(tmp_path / name, HABITS[habit]))
        assert files_in(tmp_path / "a") == files_in(tmp_path / name) == expected


@pytest.mark.long
def test_a_thread_that_never_ends_gets_a_warning_and_does_not_fail_its_job(client, tmp_path):
    directory = with_script(tmp_path, "threading.Thread(target=threading.main_thread().join, name='beat').start()")
    job = client.submit("programs", {"directory": directory}, task="script", time_limit=4)
    job.result(120)
    assert "its threads are still running (beat)" in str(job.describe().lines)


@pytest.mark.long
def test_windows_do_not_pile_up(fresh, tmp_path):
    def pids(line):
        return {call(fresh, "script", directory=with_script(tmp_path, line)) for _ in range(3)}

    assert len(pids("MPI.Win.Allocate_shared(8, comm=MPI.COMM_WORLD).Free()")) == 1
    assert len(pids("MPI.Win.Allocate_shared(8, comm=MPI.COMM_WORLD)")) == 2


@pytest.mark.long_except("MPI.COMM_WORLD.Abort(3)")
@pytest.mark.parametrize("abort", ["MPI.COMM_WORLD.Abort(3)", "__import__('programs').solver().give_up()"])
def test_nothing_runs_after_an_abort(client, tmp_path, abort):
    with pytest.raises(penstock.JobFailed):
        call(client, "script", directory=with_script(tmp_path, f"{abort}; open(name, 'w')"))
    assert files_in(tmp_path) == {}


@pytest.mark.long
def test_a_batch_has_its_own_world_and_leaves_no_message_for_the_next_batch(client):
    jobs = client.submit_many("programs", [{"name": "compiled", "x": x} for x in range(20)], task="run_batch")
    assert jobs.results(120) == [3 * x + 3 for x in range(20)]
    assert [call(client, "run_batch", name="compiled_first_answer", x=x) for x in (1, 2)] == [10, 20]


@pytest.mark.long
def test_a_compiled_broadcast_of_a_failed_job_does_not_reach_the_next_job(client):
    with pytest.raises(penstock.JobFailed, match="before the broadcast"):
        call(client, "announce", x=-1)
    assert call(client, "announce", x=7) == [7, 7]


@pytest.mark.long
def test_a_plain_job_has_a_world_of_one_rank_even_after_another_job_has_finalized_mpi(client):
    assert call(client, "plain", name="constants", x=7) == [[7, 0, 1, True, True]]
    jobs = client.submit_many("programs", [{"name": "own_start_and_end", "x": x} for x in range(6)], task="plain")
    assert jobs.results(120) == [*range(6)]


@pytest.mark.long
def test_a_message_that_a_plain_job_sends_to_itself_does_not_reach_the_next_job(client):
    jobs = client.submit_many("programs", [{"name": "message_to_itself", "x": x} for x in range(6)], task="plain")
    assert jobs.results(120) == [*range(6)]


@pytest.mark.long
def test_a_worker_that_has_started_mpi_leaves_no_shared_memory_behind():
    code = "__import__('mpi4py.MPI') and open('/proc/self/maps').read()"
    with penstock.Executor.local(max_workers=1) as executor:
        segments = re.findall(r"/dev/shm/mpich\S+", executor.submit(eval, code, {}).result(60))
    assert segments
    assert [*filter(os.path.exists, segments)] == []


SCRIPT = """
import sys
from concurrent.futures import ProcessPoolExecutor
import penstock

def work(x):
    has_paid = "mpi4py" in sys.modules
    import programs
    return has_paid, programs.constants(x), programs.compiled(x)

if __name__ == "__main__":
    with (ProcessPoolExecutor if sys.argv[1] == "control" else penstock.Executor.local)(max_workers=1) as executor:
        print(list(executor.map(work, [5, 15])))
"""


@pytest.mark.long
def test_an_executor_starts_mpi_only_when_a_call_uses_it_even_under_a_launcher(home, shell):
    (home / "script.py").write_text(SCRIPT)
    expected = shell(f"{sys.executable} script.py control")
    assert expected.startswith("[(False, [[5, 0, 1,")
    for launcher in ("", f"{MPIEXEC} -n 1"):
        assert shell(f"{launcher} {sys.executable} script.py penstock") == expected


@pytest.mark.long
def test_jobs_that_run_side_by_side_have_different_gpus(home, tmp_path):
    with pool_in(home, "--tasks=program_tasks", "--ranks=4", CUDA_VISIBLE_DEVICES="4,5,6,7") as client:
        jobs = client.submit_many("programs", [{"directory": str(tmp_path), "processes": 4}] * 2, task="meet")
        assert sorted([gpus for _, gpus in result] for result in jobs.results(120)) == [["4", "5"], ["6", "7"]]


@pytest.mark.long
def test_tasks_may_import_mpi_where_it_starts_only_under_a_launcher(tmp_path, capfd):
    broken = "MPIR_CVAR_CH4_NETMOD"
    options = "--tasks=mpi_tasks", "--ranks=2", f"--launcher=env -u {broken} {MPIEXEC} -n {{ranks}}"
    with pool_in(tmp_path, *options, PYTHONPATH=os.path.dirname(__file__), **{broken: "missing"}) as client:
        assert client.call("work", {"n": 7}, task="largest", timeout=60) == 7
        assert client.call("work", {}, task="began", timeout=60) is False
    assert "MPI does not start without mpiexec" in capfd.readouterr().err
