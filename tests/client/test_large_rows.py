"""A list of large rows is packed while it is sent, but only if nothing can change the rows meanwhile."""

import subprocess
import sys
import textwrap

import pytest

pytestmark = pytest.mark.slow

# Each program has a process of its own, because pytest and other tests have threads.
START = """
import asyncio, os, signal, sys, tempfile, threading, time
import numpy as np, penstock
from penstock.client.jobs import packed_jobs, submit
from penstock.protocol.values import unpack

endpoint, queue, pid = sys.argv[1], "rows", int(sys.argv[2])
client = penstock.connect(endpoint)
client.create_queue(queue)
packed_jobs.MEMORY_BYTES = submit.SUBMIT_BYTES = 1 << 20
rows = [{"x": np.full(50_000, float(n))} for n in range(8)]

def change_rows():
    for row in rows:
        row["x"][:] = -1

def check_stored():
    with client.consumer(queue) as consumer:
        stored = [set(unpack(consumer.receive(timeout=20).body)["x"]) for _ in rows]
    assert stored == [{n} for n in range(8)], stored
"""


def run(daemon, program):
    text = START + textwrap.dedent(program)
    command = [sys.executable, "-P", "-c", text, daemon.endpoint, str(daemon.pid)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100)
    assert (done.returncode, done.stderr) == (0, "")


def test_a_sole_thread_needs_no_temporary_file_and_a_bad_row_submits_nothing(own_daemon):
    program = """
    packed_jobs.MEMORY_BYTES = 1 << 30
    try:
        client.submit_many(queue, [*rows, object()])
    except penstock.InvalidArgument:
        pass
    assert len(client.jobs(queue)) == 0

    packed_jobs.MEMORY_BYTES = 1
    tempfile.TemporaryFile = None
    client.submit_many(queue, rows)
    change_rows()
    check_stored()
    """
    run(own_daemon, program)


def test_another_thread_may_change_the_rows_while_the_call_waits(own_daemon):
    program = """
    is_waiting = threading.Event()
    read_options = penstock.client.base_client.read_options
    def change_and_resume():
        is_waiting.wait(20)
        change_rows()
        os.kill(pid, signal.SIGCONT)
    penstock.client.base_client.read_options = lambda *args: is_waiting.set() or read_options(*args)
    threading.Thread(target=change_and_resume).start()
    os.kill(pid, signal.SIGSTOP)
    client.submit_many(queue, rows)
    check_stored()
    """
    run(own_daemon, program)


def test_another_asyncio_task_may_change_the_rows_while_the_call_waits(own_daemon):
    program = """
    async def main():
        async with penstock.connect_async(endpoint) as async_client:
            await async_client.status()
            asyncio.get_running_loop().call_soon(change_rows)
            await async_client.submit_many(queue, rows)
    asyncio.run(main())
    check_stored()
    """
    run(own_daemon, program)
