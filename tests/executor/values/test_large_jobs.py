"""Tasks on a shared broker take, save and return large values, through restarts, restores and exports."""

import shutil
import subprocess
import sys

import pytest
from kit.desk import Desk, restartable_daemon
from kit.waiting import wait_until
from upgrade.old_release import LAST, unpack_release

from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK, stop

pytestmark = pytest.mark.slow

# With these settings, a few megabytes are too large for a message.
SMALL_MESSAGES = '[storage]\nmax_message = "2MiB"\nmax_value = "20MiB"\n'
TASKS = """
import os, numpy as np, penstock

@penstock.task(queue=QUEUE, max_failures=1)
def double(array, note=None):
    assert not os.path.exists("broken")
    array *= 2
    return {"array": array, "note": note}

@penstock.task(queue=QUEUE)
async def reverse(data):
    return data[::-1]

@penstock.task(queue=QUEUE, max_failures=1)
def ones(count):
    return np.ones(count)

@penstock.task(queue=QUEUE, max_failures=2, retry_delay=0)
def resume():
    job = penstock.current_job()
    noise = job.step("noise", lambda: os.urandom(3_000_000))
    if job.saved is None:
        job.save({"copy": noise, "field": np.arange(500_000.0)})
        raise RuntimeError("the first attempt fails")
    return job.saved["copy"] == noise, float(job.saved["field"].sum())
"""
START = "import numpy as np, penstock, tasks\narray, client = np.arange(700_000.0), penstock.connect()\n"


@pytest.fixture
def lab(tmp_path):
    daemon = restartable_daemon()
    daemon._settings = SMALL_MESSAGES
    with daemon:
        desk = Desk(tmp_path, daemon)
        desk.write("tasks.py", TASKS)
        desk.client.create_queue(desk.queue)
        yield desk
        desk.close()


@pytest.mark.long
def test_tasks_take_save_and_return_values_that_no_message_holds(lab):
    lab.pool("--tasks=tasks", "--no-mpi")
    lab.python(
        START
        + """
import asyncio
result = tasks.double.enqueue(array, note="é").result(60)
assert np.array_equal(result["array"], 2 * array) and result["array"].flags.writeable and result["note"] == "é"
jobs = tasks.double.submit_many(client, [{"array": array, "note": n} for n in range(3)])
assert [(float(it["array"][-1]), it["note"]) for it in jobs.results(60)] == [(2 * 699_999, n) for n in range(3)]
assert tasks.reverse.enqueue(array.tobytes()).result(60) == array.tobytes()[::-1]
assert tuple(tasks.resume.enqueue().result(60)) == (True, float(np.arange(500_000.0).sum()))

async def main():
    async with penstock.connect_async() as client:
        job = await client.submit(tasks.double, {"array": array})
        return (await job.result(60))["array"]
assert np.array_equal(asyncio.run(main()), 2 * array)

before = client.describe(QUEUE).next
for call in (lambda: tasks.double.enqueue(np.ones(3_000_000)), lambda: tasks.ones.enqueue(3_000_000).result(60)):
    try:
        call()
    except penstock.PenstockError as error:
        assert "max_value" in str(error), error
    else:
        raise AssertionError("a value above the limit was accepted")
assert client.describe(QUEUE).next == before + 1
"""
    )


@pytest.mark.long
def test_a_restart_a_restore_and_an_import_keep_results_and_the_arguments_of_dead_jobs(lab):
    lab.pool("--tasks=tasks", "--no-mpi")
    lab.python(
        START
        + """
tasks.double.enqueue(array).result(60)
open("broken", "w").close()
tasks.double.enqueue(array + 1).wait(60)
"""
    )
    (lab.directory / "broken").unlink()
    lab.penstock("backup", "copy", "--data", str(lab.daemon.data))
    lab.penstock("export", "copy", "--out", "all.export")
    check = """
assert np.array_equal(client.job(QUEUE + "/0").result(60)["array"], 2 * array)
assert np.array_equal(client.job(QUEUE + "/1").retry().result(60)["array"], 2 * array + 2)
"""
    for way in ("restart", "restore", "import"):
        stop(lab.pools.pop())
        lab.daemon.kill()
        if way != "restart":
            shutil.rmtree(lab.daemon.data)
        if way == "restore":
            shutil.copytree(lab.directory / "copy", lab.daemon.data)
        lab.daemon.start()
        if way == "import":
            lab.run("sh", "-c", '"$@" < all.export', "sh", *PENSTOCK, "import")
        lab.pool("--tasks=tasks", "--no-mpi")
        lab.python(START + check)


@pytest.mark.long
def test_a_service_stores_its_code_again_after_a_restore(lab):
    lab.write("model.py", "import penstock\n@penstock.task(queue=QUEUE, bundle=True)\ndef one():\n    return 1\n")
    lab.penstock("backup", "copy", "--data", str(lab.daemon.data))
    lab.pool("--allow=*", "--no-mpi")
    service = lab.write(
        "service.py",
        """
        import sys, model
        for line in sys.stdin:
            print(model.one.enqueue().result(60), flush=True)
        """,
    )
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
    with subprocess.Popen([sys.executable, service], cwd=lab.directory, env=lab.environment, **pipes) as process:
        process.stdin.write("\n")
        assert process.stdout.readline() == "1\n"
        lab.daemon.kill()
        shutil.rmtree(lab.daemon.data)
        shutil.copytree(lab.directory / "copy", lab.daemon.data)
        lab.daemon.start()
        assert process.communicate("\n", timeout=100)[0] == "1\n"


@pytest.mark.long
def test_deleting_a_queue_frees_its_values(lab):
    lab.python(START + "for _ in range(3): tasks.double.enqueue(array)")

    def parts():
        lab.penstock("export", str(lab.daemon.data), "--out", "all.export")
        size = (path := lab.directory / "all.export").stat().st_size
        path.unlink()
        return size // 7_000_000  # An export encodes the 5.6 MB in base 64.

    assert parts() == 1
    lab.client.delete(lab.queue)
    wait_until(lambda: parts() == 0, "the value is deleted")


@pytest.mark.long
def test_all_ranks_of_an_mpi_job_get_a_large_argument(lab):
    lab.write(
        "wide.py",
        """
        import penstock

        @penstock.task(queue=QUEUE, ranks=2)
        def summed(comm, array):
            array += comm.rank
            return comm.reduce(array)
        """,
    )
    lab.pool("--tasks=wide", "--ranks=2")
    lab.python(START + "import wide\nassert np.array_equal(wide.summed.enqueue(array).result(60), 2 * array + 1)")


@pytest.mark.long
@pytest.mark.parametrize("old", ["program", "pool", "broker"])
def test_large_values_reach_and_come_from_the_last_release(tmp_path, old):
    release, daemon = unpack_release(tmp_path / "old", LAST), PrivateDaemon()
    daemon.program = release.program if old == "broker" else daemon.program
    with daemon:
        desk = Desk(tmp_path, daemon)
        try:
            desk.write("tasks.py", TASKS)
            program = {"program": tuple(release.program)} if old == "pool" else {}
            desk.pool("--tasks=tasks", "--allow=*", "--no-mpi", **program)
            script = """
assert np.array_equal(tasks.ones.enqueue(700_000).result(60), np.ones(700_000))
assert tasks.reverse.enqueue(array.tobytes()).result(60) == array.tobytes()[::-1]
with penstock.Executor(queue=QUEUE, pickled_results=True) as executor:
    for number, result in enumerate(executor.map(lambda a, n: a + n, [array] * 3, range(3), timeout=60)):
        assert np.array_equal(result, array + number)
"""
            desk.python(START + script, **({"PYTHONPATH": str(release.path)} if old == "program" else {}))
        finally:
            desk.close()


@pytest.mark.long
def test_plain_consumers_get_bodies_and_results_that_no_message_holds(lab):
    lab.client.create_queue("results")
    lab.client.configure(lab.queue, result_queue="results")
    lab.python(
        START
        + """
tasks.double.enqueue(array)
assert np.array_equal(client.peek(QUEUE)[0].arguments["array"], array)
(leased,) = client.lease_messages(QUEUE, limit=1, lease="1s")
assert np.array_equal(leased.arguments["array"], array)
client.job(leased.id).cancel()
tasks.ones.enqueue(700_000)
"""
    )
    lab.pool("--tasks=tasks", "--no-mpi")
    with lab.client.consumer("results") as consumer:
        assert consumer.receive(timeout=60).arguments.sum() == 700_000


@pytest.mark.long
def test_a_table_of_results_has_large_arguments_if_the_queue_keeps_them(lab):
    lab.client.configure(lab.queue, max_kept_arguments="2MiB")
    lab.pool("--tasks=tasks", "--no-mpi")
    lab.python(
        START
        + """
rows = [{"array": array[:count], "note": count} for count in (150_000, 700_000)]
table = tasks.double.submit_many(client, rows).to_pandas(60)
assert [*table["note"]] == [150_000, 700_000] and np.array_equal(table["array"][0], array[:150_000])
"""
    )
