"""What real pools tell about jobs that they cannot run: those of a waiting task, and those of a schedule."""

import pytest
from kit.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.mark.long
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


@pytest.mark.long
def test_tasks_that_wait_for_each_other_across_three_queues_need_only_one_rank(desk):
    desk.write(
        "nested.py",
        """
        from penstock import task

        @task(queue=QUEUE + "-inner")
        def inner():
            return 1

        @task(queue=QUEUE + "-middle")
        def middle():
            return inner.enqueue().result() + 1

        @task(queue=QUEUE)
        def outer():
            return middle.enqueue().result() + 1
        """,
    )
    others = [f"{desk.queue}-{name}" for name in ("middle", "inner")]
    for queue in (desk.queue, *others):
        desk.client.create_queue(queue)
    desk.pool("--tasks=nested", "--ranks=1", *(f"--queue={queue}" for queue in others))
    assert desk.client.submit(desk.queue, {}, task="outer").result(60) == 3


def test_a_schedule_warns_of_arguments_that_a_task_cannot_take(desk, caplog):
    desk.write("report.py", "from penstock import task\n\n@task(queue=QUEUE)\ndef report(day):\n    return day\n")
    desk.client.create_queue(desk.queue)
    desk.pool("--tasks=report", "--ranks=1")
    wait_until(lambda: any(desk.queue in pool.queues for pool in desk.client.pools()), "the pool is connected")
    desk.client.schedules.add(desk.queue, desk.queue, {"day": 3}, every="1d")
    assert caplog.text == ""
    assert desk.client.schedules.run(desk.queue).result(60) == 3
    desk.client.schedules.add(desk.queue, desk.queue, [3], every="1d", replace=True)
    assert "one dictionary of arguments" in caplog.text
    desk.client.schedules.remove(desk.queue)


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
