"""A program whose messages were not stored fails, and no other program does."""

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

import penstock
from penstock.cli.local.processes import PENSTOCK
from penstock.testing import Broker

pytestmark = pytest.mark.slow

type Run = Callable[..., subprocess.CompletedProcess[str]]

START = """
import asyncio, atexit, contextlib, multiprocessing, os, sys, penstock
def send(queue="missing", **options):
    return penstock.connect().producer(queue).send(b"", **options)
"""
ASYNC = """
async def main():
    client = await {connect}
    producer = await client.producer("{queue}")
    await producer.send(b"")
    await client.describe("q")  # Its reply follows the reply to the message.
asyncio.run(main())
"""
DEFAULT_ASYNC = "penstock.client.process_client.defaults.async_client()"
TAKEN_IDS = """
producer = penstock.connect().producer("q")
for _ in range(300):
    producer.send(b"", id="a")
"""
REPEAT = """
producer = penstock.connect().producer("q")
for _ in range(2):
    producer.send_many([b"", b""], ids=["a", "b"])
"""
RECEIPTS = """
producer = penstock.connect().producer("missing")
receipts = [producer.send(b"", priority=number % 2) for number in range(5)]
with contextlib.suppress(penstock.NotFound):
    for receipt in receipts:
        receipt.wait()
"""
PLAIN_TASK = "@penstock.task\ndef work(): send(); return 1"
MPI_TASK = "@penstock.task(batch=True, ranks='all')\ndef work(comm, jobs): send(); return [1]"
LOSSES = {
    "own code": "send(); sys.exit(3)",
    "exit with 0": "send(); sys.exit(0)",
    "long before": "send(); import time; time.sleep(1.5)",  # The refusal is logged after a second.
    "exit handler": "penstock.connect().close(); atexit.register(send)",
    "default client": "penstock.default_client().producer('missing').send(b'')",
    "replaced default client": "with penstock.set_default_client(): penstock.default_client().producer('x').send(b'')",
    "asyncio": ASYNC.format(connect="penstock.connect_async()", queue="missing"),
    "default asyncio": "penstock.default_client\n" + ASYNC.format(connect=DEFAULT_ASYNC, queue="missing"),
    "taken id in a batch": TAKEN_IDS + "producer.send_many([b'', b''], ids=['a', 'b'])",
    "last of many ids is free": REPEAT + "producer.send_many([b''] * 3, ids=['a', 'b', 'c'])",
    "after a refusal that was seen": RECEIPTS + "producer.send(b'')",
    "after taken ids": TAKEN_IDS + "producer.send(b'', id='b', after=['missing/0'])",
}
SUCCESSES = {
    "seen in a receipt": "with contextlib.suppress(penstock.NotFound): send().wait()",
    "seen in the first of several receipts": RECEIPTS,
    "seen in flush": "p = penstock.connect().producer('x'); p.send(b'')\ntry: p.flush()\nexcept Exception: pass",
    "seen in submit": "with contextlib.suppress(penstock.NotFound): penstock.connect().submit('missing', 1)",
    "taken ids": TAKEN_IDS,
    "repeated batch": REPEAT,
    "repeated batch of the default client": REPEAT.replace("connect", "default_client"),
    "taken id of the default client": TAKEN_IDS.replace("connect", "default_client"),
    "asyncio": ASYNC.format(connect="penstock.connect_async()", queue="q"),
}


@pytest.fixture
def run(timed: penstock.Client, broker: Broker, tmp_path: Path) -> Run:
    """Provide a function that writes script.py, and runs it or another command to its end."""

    def run(program: str, *command: str) -> subprocess.CompletedProcess[str]:
        (tmp_path / "script.py").write_text(START + program)
        env = os.environ | {"PENSTOCK_ENDPOINT": " ".join(broker.endpoints)}
        argv = command or (sys.executable, "script.py")
        return subprocess.run(argv, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=80)

    return run


@pytest.mark.long_except("native")
@pytest.mark.parametrize("system", ["native", "darwin", "windows"])
def test_a_script_fails_after_its_other_clean_up(run: Run, tmp_path: Path, system: str) -> None:
    other_system = f"from penstock.common.system import system, {system}; system.fail_at_exit = {system}.fail_at_exit\n"
    program = """
atexit.register(print, "earlier")
file = open("unclosed", "w")
file.write("whole")
send()
atexit.register(print, "later")
"""
    end = run(program if system == "native" else other_system + program)
    assert (end.returncode, end.stdout) == (1, "later\nearlier\n")
    assert end.stderr.count("messages for 'missing' were refused") == 1
    assert (tmp_path / "unclosed").read_text() == "whole"


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="needs glibc")
def test_the_exit_handlers_of_c_libraries_still_run(run: Run) -> None:
    program = """
import ctypes
libc = ctypes.CDLL(None)
libc.strdup.restype = ctypes.c_void_p
libc["__cxa_atexit"](libc.puts, ctypes.c_void_p(libc.strdup(b"from C")), None)
send()
"""
    end = run(program)
    assert (end.returncode, end.stdout) == (1, "from C\n")


@pytest.mark.long_except("replaced")
@pytest.mark.parametrize("program", LOSSES.values(), ids=LOSSES)
def test_a_script_with_lost_messages_fails(run: Run, program: str) -> None:
    end = run(program)
    assert end.returncode == 1
    assert "refused" in end.stderr or "closing the default client has failed" in end.stderr
    assert "Traceback" not in end.stderr


@pytest.mark.long
@pytest.mark.parametrize("program", SUCCESSES.values(), ids=SUCCESSES)
def test_a_script_that_has_lost_nothing_unseen_succeeds(run: Run, program: str) -> None:
    end = run(program)
    assert end.returncode == 0, end.stderr


@pytest.mark.parametrize("linger", [0, "1h"], ids=["unanswered", "unsent"])
def test_closing_a_producer_reports_what_its_ended_connection_has_lost(broker: Broker, linger: int | str) -> None:
    client = penstock.connect(broker.endpoints)
    producer = client.producer("q", linger=linger)
    with client._connection.lock:  # No reply is read meanwhile.
        producer.send(b"")
        client._connection._end(penstock.Closed("the client failed"))
    with pytest.raises(penstock.Closed, match="the client failed"):
        producer.close()
    producer.close()
    client._connection._io_thread.join(10)
    client._connection._io_loop.end()


@pytest.mark.long_except("forkserver")
@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_only_the_child_with_lost_messages_fails(run: Run, method: str) -> None:
    program = f"""
def work(queue):
    atexit.register(print, "cleaned", flush=True)
    send(queue)
if __name__ == "__main__":
    for queue in "missing", "q":
        child = multiprocessing.get_context({method!r}).Process(target=work, args=[queue])
        child.start()
        child.join()
        print(child.exitcode, flush=True)
"""
    end = run(program)
    assert (end.returncode, end.stdout.split()) == (0, ["cleaned", "1", "cleaned", "0"])


@pytest.mark.long
def test_pytest_keeps_its_code(run: Run) -> None:
    end = run("def test_sending(): send()", sys.executable, "-m", "pytest", "script.py")
    assert "messages for 'missing' were refused" in end.stderr
    assert end.returncode == 0


@pytest.mark.long
@pytest.mark.parametrize("task", [PLAIN_TASK, MPI_TASK], ids=["plain", "mpi"])
def test_the_workers_of_a_pool_keep_their_codes(run: Run, timed: penstock.Client, tmp_path: Path, task: str) -> None:
    options = ["--tasks=script", "--ranks=1", "--idle=1s"]
    if task == MPI_TASK:
        pytest.importorskip("mpi4py")
        (tmp_path / "launch.sh").write_text(f'{Path(sys.executable).with_name("mpiexec")} "$@"; echo $? >code')
        options.append("--launcher=sh launch.sh -n {ranks}")
    timed.create_queue("work")
    job = timed.submit("work", {})
    end = run(task, *PENSTOCK, "pool", "start", *options)
    assert job.result(10) == 1
    output = end.stdout + end.stderr
    assert "messages for 'missing' were refused" in output
    assert (end.returncode, "exit code" in output.lower()) == (0, False), output
    if task == MPI_TASK:
        assert (tmp_path / "code").read_text() == "0\n"
