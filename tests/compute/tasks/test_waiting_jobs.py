"""What real pools tell about jobs that they cannot run: those of a waiting task, and those of a schedule."""

import pytest
from kit.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.mark.mpi
@pytest.mark.parametrize("needs", ['ranks="all"', "cores=2"], ids=["mpi", "cores"])
def test_the_log_says_why_a_task_waits_for_a_wide_job_of_its_own_pool(desk, needs):
    desk.write(
        "nested.py",
        f"""
        from penstock import task

        @task(queue=QUEUE, {needs})
        def wide(comm=None):
            return 1

        @task(queue=QUEUE)
        def outer():
            return wide.enqueue().result()
        """,
    )
    desk.client.create_queue(desk.queue)
    log = desk.pool("--tasks=nested", "--ranks=2", "--grace=1s", "--cancel-grace=1s")
    job = desk.client.submit(desk.queue, {}, task="outer")
    wait_until(lambda: "cannot lend its rank" in "".join(job.describe().lines) + log.read_text(), "it says why")
    job.cancel()


def test_a_schedule_warns_of_arguments_that_the_pool_cannot_run(desk, caplog):
    def add(*arguments, **options):
        caplog.clear()
        desk.client.schedules.add(desk.queue, desk.queue, *arguments, every="1d", replace=True, **options)
        return caplog.text

    desk.client.create_queue(desk.queue)
    desk.pool("--allow-commands")
    wait_until(lambda: any(desk.queue in pool.queues for pool in desk.client.pools()), "the pool is connected")
    assert "--task penstock.command" in add(body=b"touch file")
    assert "--task penstock.command" in add({"command": "touch file"}, task="penstock.command")
    assert add({"command": ["echo", "ran"]}, task="penstock.command") == ""
    assert desk.client.schedules.run(desk.queue).result(60)["stdout"] == "ran\n"
    desk.client.schedules.remove(desk.queue)
