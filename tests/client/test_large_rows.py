"""The large arrays in a list of rows are sent without a copy, but only if nothing can change them meanwhile."""

import subprocess
import sys
import textwrap

import pytest

pytestmark = pytest.mark.slow

# Each program has a process of its own, because pytest and other tests have threads.
START = """
import asyncio, signal, subprocess, sys, tempfile
from concurrent.futures import ThreadPoolExecutor
import numpy as np, penstock
from penstock.client.jobs import packed_jobs, submit
from penstock.protocol.values import unpack

endpoint, queue, options = sys.argv[1], "rows", {}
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
    command = [sys.executable, "-P", "-c", text, daemon.endpoint]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100)
    assert (done.returncode, done.stderr) == (0, "")


def test_a_sole_thread_needs_no_temporary_file_and_a_bad_row_submits_nothing(own_daemon):
    program = """
    try:
        client.submit_many(queue, [*rows, object()])
    except penstock.InvalidArgument:
        pass
    assert len(client.jobs(queue)) == 0

    tempfile.TemporaryFile = None
    client.submit_many(queue, rows)
    change_rows()
    check_stored()
    """
    run(own_daemon, program)


# Each of these defines `change`, which has the rows changed after they are packed and before they are sent.
CHANGES = {
    "thread": """
    threads = ThreadPoolExecutor(1)
    threads.submit(int).result()
    change = lambda: threads.submit(change_rows).result()
    """,
    "signal": """
    signal.signal(signal.SIGUSR1, lambda *_: change_rows())
    change = lambda: signal.raise_signal(signal.SIGUSR1)
    """,
    "option": """
    change = int
    options = {"ids": (change_rows() or str(n) for n in range(8))}
    """,
    "process": """
    file = tempfile.NamedTemporaryFile()
    mapped = np.memmap(file.name, float, "w+", shape=(8, 50_000))
    mapped[:] = [row["x"] for row in rows]
    rows = [{"x": np.asarray(x)} for x in mapped]
    command = [sys.executable, "-c", f"open({file.name!r}, 'r+b').write(bytes(3_200_000))"]
    change = lambda: subprocess.run(command, check=True)
    """,
}


@pytest.mark.long
@pytest.mark.parametrize("changer", CHANGES)
def test_rows_may_be_changed_while_the_call_waits(own_daemon, changer):
    program = """
    read_options = penstock.client.base_client.read_options
    penstock.client.base_client.read_options = lambda *args: (change(), read_options(*args))[1]
    client.submit_many(queue, rows, **options)
    check_stored()
    """
    run(own_daemon, CHANGES[changer] + program)


@pytest.mark.long
def test_borrowed_arrays_mix_with_copied_and_spilled_ones(own_daemon):
    program = """
    for n in 1, 2, 3, 5:
        rows[n] = {"x": np.full(100_000, float(n))[::2]}
    client.submit_many(queue, rows)
    check_stored()
    """
    run(own_daemon, program)


@pytest.mark.long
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
