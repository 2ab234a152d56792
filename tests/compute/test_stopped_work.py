"""When an attempt is stopped or has failed, it leaves no subprocess, thread or memory behind."""

import os
import signal
import subprocess
import sys

import psutil
import pytest
from kit.desk import PENSTOCK, desk, shared_daemon  # noqa: F401
from kit.waiting import wait_until

pytestmark = pytest.mark.slow

TASKS = """
    import asyncio, multiprocessing, os, signal, subprocess, threading, time, weakref
    from pathlib import Path
    import penstock

    def sleep_command(name):
        return f"sleep 200 & echo $! >{name}.tmp; mv {name}.tmp {name}.pid; wait"

    @penstock.task(queue=QUEUE, concurrency=20, max_failures=1)
    async def start(what):
        if what == "asyncio":
            await (await asyncio.create_subprocess_shell(sleep_command(what))).wait()
        elif what == "in_thread":
            await asyncio.get_running_loop().run_in_executor(None, subprocess.run, ["sh", "-c", sleep_command(what)])
        elif what == "session":
            await (await asyncio.create_subprocess_shell(sleep_command(what), start_new_session=True)).wait()
        elif what == "thread":
            await asyncio.to_thread(time.sleep, 200)
        elif what == "neighbour":
            program = await asyncio.create_subprocess_shell("touch waiting; until [ -e go ]; do sleep 0.05; done")
            assert await program.wait() == 0
        return await asyncio.to_thread(os.getpid)

    helper = None

    @penstock.task(queue=QUEUE, concurrency=2, max_failures=1)
    async def ask_helper(seconds):
        global helper
        helper = helper or subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        await asyncio.sleep(seconds)
        helper.stdin.write(b"x")
        return helper.stdout.read(1)

    @penstock.task(queue=QUEUE, max_failures=1)
    def run_in_group():
        subprocess.Popen(sleep_command("session"), shell=True, start_new_session=True)
        subprocess.Popen(sleep_command("group"), shell=True, process_group=0)
        time.sleep(200)

    @penstock.task(queue=QUEUE)
    def run_programs():
        subprocess.Popen(sleep_command("session"), shell=True, start_new_session=True)
        multiprocessing.get_context("fork").Process(target=time.sleep, args=(200,)).start()
        subprocess.run(sleep_command("plain"), shell=True)

    @penstock.task(queue=QUEUE)
    def look_around():
        program = subprocess.Popen(["sleep", "200"])
        program.send_signal(signal.SIGINT)
        os.kill(os.getpid(), signal.SIGINT)
        return program.wait(30), threading.current_thread().native_id == threading.get_native_id()

    class Large:
        def __init__(self):
            self.data = b"x" * 40_000_000

    kept = weakref.WeakSet()

    def parse():
        kept.add(content := Large())
        raise ValueError(len(content.data))

    @penstock.task(queue=QUEUE, max_failures=1)
    def fail():
        parse()

    @penstock.task(queue=QUEUE, max_failures=1)
    async def fail_in_loop():
        parse()

    @penstock.task(queue=QUEUE, max_failures=1, concurrency=2)
    async def fail_beside_others():
        parse()

    @penstock.task(queue=QUEUE)
    def count_kept():
        return len(kept)
"""


@pytest.fixture
def pool(desk):  # noqa: F811
    desk.write("work.py", TASKS)
    desk.pool("--tasks=work", "--no-mpi")
    yield desk.pools[0]
    if (desk.directory / "session.pid").exists():
        process_of(desk, "session").kill()


def submit(desk, task, time_limit=None, **arguments):  # noqa: F811
    return desk.client.submit(desk.queue, arguments, task=task, time_limit=time_limit)


def process_of(desk, name):  # noqa: F811
    path = desk.directory / f"{name}.pid"
    wait_until(path.exists, f"the program {name} has started")
    return psutil.Process(int(path.read_text()))


def is_gone(process):
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.mark.long
def test_a_stopped_coroutine_loses_its_subprocesses_and_only_a_thread_costs_the_worker(desk, pool):  # noqa: F811
    neighbour = submit(desk, "start", what="neighbour")
    jobs = {what: submit(desk, "start", what=what) for what in ("asyncio", "in_thread", "session")}
    programs = {what: process_of(desk, what) for what in jobs}
    for job in jobs.values():
        job.cancel()
    wait_until(lambda: is_gone(programs["asyncio"]) and is_gone(programs["in_thread"]), "the programs are gone")
    worker = submit(desk, "start", what="nothing").result(60)
    assert programs["session"].status() != psutil.STATUS_ZOMBIE
    late = [submit(desk, "start", time_limit=0.5, what="thread") for _ in range(12)]
    assert {job.wait(60) for job in late} == {"dead"}
    later = submit(desk, "start", what="nothing")
    desk.write("go", "")
    assert (neighbour.result(60), neighbour.describe().attempt) == (worker, 1)
    assert later.result(60) != worker


@pytest.mark.long
def test_a_worker_is_replaced_only_if_it_still_uses_the_program_of_a_stopped_coroutine(desk, pool):  # noqa: F811
    worker = submit(desk, "start", what="nothing").result(60)
    for what in ("asyncio", "in_thread"):
        assert submit(desk, "start", time_limit=0.5, what=what).wait(60) == "dead"
        assert submit(desk, "start", what="nothing").result(60) == worker, what
    assert submit(desk, "ask_helper", time_limit=0.5, seconds=200).wait(60) == "dead"
    assert submit(desk, "ask_helper", seconds=0).result(60) == b"x"


@pytest.mark.long
def test_a_killed_job_takes_along_a_program_that_has_left_its_process_group(desk):  # noqa: F811
    desk.write("work.py", TASKS)
    desk.pool("--tasks=work", "--no-mpi", "--cancel-grace=0s")
    job = submit(desk, "run_in_group")
    own, grouped = process_of(desk, "session"), process_of(desk, "group")
    try:
        job.cancel()
        wait_until(lambda: is_gone(grouped), "the program is gone")
        wait_until(lambda: own.status() == psutil.STATUS_SLEEPING, "the other program continues")
    finally:
        own.kill()


@pytest.mark.parametrize("number", [signal.SIGKILL, pytest.param(signal.SIGHUP, marks=pytest.mark.long)])
def test_the_programs_of_a_task_end_with_its_pool_unless_they_have_their_own_session(desk, pool, number):  # noqa: F811
    submit(desk, "run_programs")
    own, plain = process_of(desk, "session"), process_of(desk, "plain")
    others = {*psutil.Process(pool.pid).children(recursive=True)} - {own, own.parent()}
    assert plain in others
    pool.send_signal(number)
    wait_until(lambda: all(map(is_gone, others)), "the pool's processes are gone")
    assert not is_gone(own)


@pytest.mark.long
@pytest.mark.parametrize("option", ["--no-mpi", pytest.param("--ranks=2", marks=pytest.mark.mpi)])
def test_a_pool_under_nohup_and_its_programs_survive_a_hangup(desk, option):  # noqa: F811
    desk.write("work.py", TASKS)
    desk.pool("--tasks=work", option, program=("nohup", *PENSTOCK))
    job = submit(desk, "start", what="neighbour")
    wait_until((desk.directory / "waiting").exists, "the program runs")
    pool = psutil.Process(desk.pools[0].pid)
    for process in pool, *pool.children():
        if os.getsid(process.pid) == os.getsid(pool.pid):  # A terminal signals only its own session.
            process.send_signal(signal.SIGHUP)
    assert submit(desk, "start", what="nothing").result(60)
    desk.write("go", "")
    assert job.result(60)
    assert job.describe().attempt == 1


@pytest.mark.long
def test_a_worker_passes_on_no_ignored_sigint_and_frees_the_variables_of_failed_jobs(desk, pool):  # noqa: F811
    assert submit(desk, "look_around").result(60) == (-signal.SIGINT, True)
    for task in ("fail", "fail_in_loop", "fail_beside_others"):
        assert submit(desk, task).wait(60) == "dead"
        assert submit(desk, "count_kept").result(60) == 0, task


@pytest.mark.long
def test_a_pool_whose_new_workers_cannot_import_the_tasks_reports_that_error(desk):  # noqa: F811
    desk.write(
        "billing.py",
        """
        import os, penstock
        if os.path.exists("down"):
            raise ConnectionError("the database is down")
        bill = penstock.task(queue=QUEUE, name="bill")(lambda: None)
        """,
    )
    log = desk.pool("--tasks=billing", "--ranks=2", "--jobs-per-process=1", "--no-mpi")
    desk.write("down", "")
    desk.client.submit_many(desk.queue, [{}] * 20, task="bill")
    assert desk.pools[0].wait(100) != 0
    assert "No job was lost" in log.read_text()
    assert "KeyError" not in log.read_text()


CTRL_C = """
    import os, signal, sys, time, penstock

    def work():
        open("started", "w").close()
        for _ in range(2000):
            if os.path.exists("go"):
                return "finished"
            time.sleep(0.05)

    def press_ctrl_c():
        try:
            os.killpg(0, signal.SIGINT)
            time.sleep(100)
        except KeyboardInterrupt:
            pass

    def start(executor):
        future = executor.submit(work)
        while not os.path.exists("started"):
            time.sleep(0.01)
        return future

    signal.signal(signal.SIGINT, signal.default_int_handler)
    executor = penstock.Executor.local(max_workers=1)
    if sys.argv[1] == "without with":
        start(executor).add_done_callback(lambda future: print(future.result()))
        press_ctrl_c()
        sys.exit()
    with executor:
        if sys.argv[1] == "earlier":
            press_ctrl_c()
            executor.submit(abs, -1).result()
        future = start(executor)
        if sys.argv[1] == "earlier":
            executor.shutdown(wait=False, cancel_futures=True)
            print("the call is left alone", file=sys.stderr)
        else:
            press_ctrl_c()
    print(future.result())
"""


@pytest.mark.long
@pytest.mark.parametrize("when", ["earlier", "last", "without with"])
def test_a_caught_ctrl_c_stops_no_later_call_and_a_wait_for_calls_is_announced(desk, when):  # noqa: F811
    command, pipe = [sys.executable, desk.write("script.py", CTRL_C), when], subprocess.PIPE
    with subprocess.Popen(command, cwd=desk.directory, stdout=pipe, stderr=pipe, text=True, process_group=0) as script:
        first = script.stderr.readline()
        desk.write("go", "")
        assert script.communicate(timeout=100) == ("finished\n", "")
    assert ("is left alone" if when == "earlier" else "waits for 1 unfinished call.") in first
