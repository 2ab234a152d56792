"""A real pool survives many large arguments, a deleted queue, and a result without room."""

from contextlib import closing

import pytest
from kit.desk import Desk
from kit.waiting import wait_for_log, wait_until

from penstock.cli.local.private_daemon import PrivateDaemon

pytestmark = pytest.mark.slow

CALLS = """
import pathlib, resource, penstock

def measure(model, data):
    assert (model[-1], len(data)) == (255, 12 << 20)
    files = pathlib.Path(penstock.current_job()._saved._origin.pool_directory).glob("*/*/values/*")
    return data[-1], sum(path.stat().st_size for path in files) >> 20

def limit_files():
    resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))

model = bytes([255]) * (5 << 20)
with penstock.Executor(queue=QUEUE, pickled=True) as executor:
    for number in range(7):
        if number == 6:
            executor.submit(limit_files).result()
        last, cached = executor.submit(measure, model, bytes([number]) * (12 << 20)).result()
        assert last == number and 5 <= cached <= 5 + 12 + 32, (number, cached)
"""
TASKS = """
import pathlib, time
from penstock import task

@task(queue=QUEUE, max_failures=2, retry_delay="1ms")
def work(size=0, waits=False):
    if waits:
        pathlib.Path("started").touch()
        time.sleep(600)
    return bytes(size)
"""


@pytest.mark.long
def test_the_arguments_of_finished_calls_are_deleted_and_a_full_disk_fails_no_call(desk):
    log = desk.pool("--allow=*", "--no-mpi")
    desk.python(CALLS)
    wait_for_log(log, "has no room for a large argument")


def test_a_pool_serves_a_queue_that_returns_with_the_options_of_its_task(desk):
    desk.write("work.py", TASKS)
    log, client = desk.pool("--tasks=work", "--no-mpi", "--cancel-grace=10ms"), desk.client
    client.submit(desk.queue, {"waits": True})
    wait_until((desk.directory / "started").exists, "the job to start")
    for is_later in (True, False):
        client.delete(desk.queue)
        if is_later:
            wait_for_log(log, "was deleted")
        client.create_queue(desk.queue)
        (job := client.submit(desk.queue, {"size": -1})).wait(60)
        assert (job.status(), job.describe().attempt) == ("dead", 2)


@pytest.mark.long
def test_health_names_the_job_whose_large_result_waits_for_room(tmp_path):
    settings = '[storage]\nmap_size = "64MiB"\nmax_value = "100MiB"\n'
    with PrivateDaemon(settings) as daemon, closing(Desk(tmp_path, daemon)) as desk:
        desk.write("work.py", TASKS)
        desk.pool("--tasks=work", "--no-mpi", "--cancel-grace=10ms")
        job = desk.client.submit(desk.queue, {"size": 70_000_000})
        wait_until(lambda: job.explain()[-1].code == "result_held", "the refusal", 60)
        wait_until(lambda: any(it.queue for it in desk.client.pools()[0].workers), "the pool's report", 60)
        said = desk.penstock("health", "--all", code=1)
        assert f"Job {job.id}: " in said.stdout + said.stderr
        job.cancel()
