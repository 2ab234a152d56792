"""Hooks, logs, probes and deploys with real pools."""

import gzip
import json
import signal
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from importlib.util import find_spec

import pytest
from kit.desk import Desk, restartable_daemon
from kit.waiting import wait_for_log, wait_until

from penstock.cli.local.processes import PENSTOCK, stop
from penstock.compute.pool import registry

pytestmark = pytest.mark.slow

HOOKED = """
import asyncio, atexit, contextvars, os, threading, penstock
user = contextvars.ContextVar("user")
user.set("import")
ran = []

def note(line):
    with open("notes", "a") as file:
        print(line, file=file)

@penstock.around_worker
async def resources():
    user.set(user.get() + " worker")
    yield
    note(f"closed {len(ran)}")

atexit.register(lambda: ran and note("atexit"))

@penstock.around_job
def place(job):
    user.set(f"{user.get()} {job.task} {threading.get_ident()}")
    yield

@penstock.around_job
async def count(job):
    await asyncio.sleep(0)
    yield
    ran.append(job.id)

def look():
    *words, thread = user.get().split()
    user.set("leaked")
    return " ".join(words) if thread == str(threading.get_ident()) else "another thread"

@penstock.task(queue=QUEUE)
def plain(): return look()
@penstock.task(queue=QUEUE, concurrency=4)
def threads(): return look()
@penstock.task(queue=QUEUE, concurrency=4)
async def loop(): return look()
@penstock.task(queue=QUEUE, ranks=2)
def together(comm): return "|".join(set(comm.allgather(look())))
@penstock.task(queue=QUEUE, ranks=2, batch=True)
def shared(comm, jobs): return ["|".join(set(comm.allgather(look())))] * len(jobs)
"""


@pytest.mark.long
def test_hooks_context_and_exit_handlers_work_for_every_kind_of_task(desk):
    desk.write("hooked.py", HOOKED)
    desk.pool("--tasks=hooked", "--ranks=2")
    for name, count in {"plain": 3, "threads": 6, "loop": 6, "together": 2, "shared": 1}.items():
        jobs = desk.client.submit_many(desk.queue, [{}] * count, task=name)
        assert set(jobs.results(60)) == {f"import worker {name}"}
    assert stop(desk.pools[0]) == 0
    notes = (desk.directory / "notes").read_text().splitlines()
    closed = [int(line.split()[1]) for line in notes if line != "atexit"]
    assert (len(closed), sum(closed), notes.count("atexit")) == (4, 15 + 2 * 3, sum(map(bool, closed)))


@pytest.mark.long
def test_a_bundle_brings_its_hooks_and_a_hanging_exit_handler_does_not_keep_the_pool(desk):
    desk.write("work.py", """
        import atexit, logging, time, penstock
        seen = []
        @penstock.around_worker
        def load():
            seen.append("worker")
            atexit.register(time.sleep, 600)
            yield
        @penstock.around_job
        def each(job):
            seen.append("job")
            yield
        @penstock.task(queue=QUEUE, bundle=True)
        def look():
            logging.getLogger("work").info("looking")
            return seen
    """)  # fmt: skip
    log = desk.pool("--allow=*")
    assert desk.python("import work; print(work.look.enqueue().result(60))").stdout == "['worker', 'job']\n"
    assert stop(desk.pools[0], 60) == 0
    assert "work: looking" in log.read_text()
    assert "did not finish its hooks and exit handlers within 5 s" in log.read_text()


FAILING = """
import logging, os, signal, time, penstock
SETUP

@penstock.task(queue=QUEUE, max_failures=2, time_limit=1)
def work(how: str):
    logging.getLogger("shop").info("trying %s", how)
    if how == "crash":
        os.kill(os.getpid(), signal.SIGKILL)
    time.sleep(600 if how == "hang" else 0)
    return {"fine": 1}[how]
"""
SETUPS = {
    "nothing": "",
    "basicConfig": "logging.basicConfig()",
    "dictConfig": "import logging.config; logging.config.dictConfig({'version': 1})",
    "error reporter": "logging.getLogger().addHandler(logging.NullHandler(logging.ERROR))",
}


@pytest.mark.long_except("nothing")
@pytest.mark.parametrize("setup", SETUPS)
def test_each_line_is_shown_once_however_logging_is_configured(desk, setup):
    desk.write("failing.py", FAILING.replace("SETUP", SETUPS[setup]))
    log = desk.pool("--tasks=failing")
    jobs = desk.client.submit_many(desk.queue, [{"how": "fine"}, {"how": "wrong"}])
    jobs.wait(60)
    stop(desk.pools[0])
    text = log.read_text()
    assert [text.count(each) for each in ("ready for", "trying fine", 'return {"fine": 1}[how]')] == [1, 1, 2]
    assert f"job {jobs[1].id} of the task work has failed in attempt 2: KeyError" in text
    assert ["trying wrong" in line for line in jobs[1].describe().lines] == [True, True]


@pytest.mark.long
@pytest.mark.skipif(find_spec("sentry_sdk") is None, reason="`make check` installs sentry-sdk")
def test_sentry_gets_exceptions_crashes_and_time_limits_and_the_log_level_hides_info(desk):
    events = []

    class Sentry(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            lines = (gzip.decompress(body) if self.headers["Content-Encoding"] == "gzip" else body).splitlines()
            events.extend(each for each in map(json.loads, lines) if "extra" in each)
            self.send_response(200)
            self.end_headers()

        def log_message(self, *words): ...

    with HTTPServer(("127.0.0.1", 0), Sentry) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        setup = f"import sentry_sdk; sentry_sdk.init('http://key@127.0.0.1:{server.server_port}/1')"
        desk.write("failing.py", FAILING.replace("SETUP", setup))
        desk.environment["no_proxy"] = "127.0.0.1"
        command = [*PENSTOCK, "pool", "start", "--ranks=1", "--tasks=failing", "--log-level=warning"]
        desk.pools.append(subprocess.Popen(command, cwd=desk.directory, env=desk.environment, stderr=subprocess.PIPE))
        # On a busy machine, Sentry may need more than a second to describe an exception.
        for how, limit in ("crash", 60), ("hang", 1), ("wrong", 60):
            desk.client.submit_many(desk.queue, [{"how": how}], max_failures=1, time_limit=limit, create=True).wait(90)
        desk.pools[0].terminate()
        assert b"trying" not in desk.pools[0].communicate(timeout=60)[1]
        server.shutdown()
    found = {each["extra"]["job_id"].partition("/")[2]: each for each in events}
    assert (len(events), found["2"]["exception"]["values"][0]["type"]) == (3, "KeyError")
    assert "WorkerDied" in found["0"]["message"]
    assert "Timeout" in found["1"]["message"]


@pytest.mark.long
def test_grown_processes_are_replaced_and_jobs_get_the_needs_of_their_task(desk):
    desk.write("leaks.py", """
        import os, penstock
        kept = []
        def leak():
            kept.append(b"x" * (60 << 20))
            return len(kept)
        plain = penstock.task(queue=QUEUE, name="plain", max_failures=1)(leak)
        many = penstock.task(queue=QUEUE, name="many", max_failures=1, concurrency=2)(leak)
        needs = penstock.task(queue=QUEUE, name="needs", memory="1MiB")(lambda: penstock.current_job().needs.named())
        gpu = penstock.task(queue=QUEUE, name="gpu", gpus=1)(lambda: "ran without a GPU")
    """)  # fmt: skip
    desk.pool("--tasks=leaks", "--memory-per-process=180MiB", "--gpus=0")
    for name, most in (("plain", 3), ("many", 6)):
        assert 1 < max(desk.client.submit_many(desk.queue, [{}] * 10, task=name).results(90)) <= most
    assert desk.client.call(desk.queue, {}, task="needs", cores=1) == {"cores": 1, "memory_bytes": 1 << 20}
    job = desk.client.submit(desk.queue, {}, task="gpu")
    wait_until(lambda: job.status() == "delayed", "the job is left to other pools")
    assert "needs more than this pool has" in job.describe().lines[0]


@pytest.mark.long
def test_an_old_and_a_new_pool_run_all_jobs_side_by_side(desk):
    code = "import penstock\n@penstock.task(queue=QUEUE, max_failures=1)\ndef welcome(user{}): return user"
    desk.write("old.py", code.format("")), desk.write("new.py", code.format(", language='en'"))
    log = desk.pool("--tasks=old")
    submit = "import new, penstock; print(new.welcome.submit_many(penstock.connect(), [{'user': 1, 'language': 'de'}] * 20).id)"  # noqa: E501
    jobs = desk.client.job_array(desk.python(submit).stdout.strip())
    wait_for_log(log, "leaves the job to other pools")
    desk.pool("--tasks=new")
    assert jobs.results(120) == [1] * 20


@pytest.mark.long
def test_the_probe_tells_a_missing_daemon_from_a_frozen_pool(tmp_path, monkeypatch):
    with restartable_daemon() as daemon:
        desk = Desk(tmp_path, daemon)

        def check():
            done = subprocess.run([*PENSTOCK, "pool", "status", "--check"], env=desk.environment, capture_output=True)
            return done.returncode

        def phases():
            return [state.phase for state in registry.pool_status(tmp_path / "state")]

        assert check() == 1
        desk.client.close(), daemon.stop()
        start = ["pool", "start", "--ranks=1", "--no-mpi"]
        assert "within 0.2 s" in desk.penstock(*start, "--timeout=200ms", code=6).stderr
        pool = subprocess.Popen([*PENSTOCK, *start, "--timeout=5m"], env=desk.environment, cwd=tmp_path)
        try:
            wait_until(lambda: phases() == ["disconnected"], "the pool waits for its broker")
            daemon.start()
            wait_until(lambda: phases() == ["ready"], "the pool has connected")
            assert check() == 0
            daemon.kill()
            wait_until(lambda: check() == 5, "the probe notices the outage")
            pool.send_signal(signal.SIGSTOP)
            monkeypatch.setattr(registry, "SILENT_S", 2.0)
            wait_until(lambda: phases() == ["unresponsive"], "the heartbeat is missed")
        finally:
            pool.kill(), pool.wait()
