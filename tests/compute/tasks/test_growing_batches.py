"""Calls of batch tasks grow on real pools, and a call that has grown too large loses no job."""

import pytest
from kit.waiting import wait_until

from .test_batches import write_task

pytestmark = [pytest.mark.slow, pytest.mark.mpi]


def run_jobs(desk, count, check="", pool="--tasks=model"):
    log = desk.pool("--ranks=2", pool)
    desk.python(f"""
        import model, penstock
        with penstock.connect() as client:
            results = model.run.submit_many(client, [dict(n=n) for n in range({count})]).results()
        assert [n for n, _ in results] == [*range({count})]
        calls = sum(1 / size for _, size in results)
        {check}
    """)
    return log.read_text()


@pytest.mark.long
@pytest.mark.parametrize("way", ["plain-pool", "mpi-pool", "plain-bundle", "mpi-bundle"])
def test_a_call_with_a_fixed_cost_gets_batches(desk, way):
    kind, entry = way.split("-")
    options = f"batch=True, bundle={entry == 'bundle'}"
    write_task(desk, kind, options, "time.sleep(0.1)", "return [(job['n'], len(jobs)) for job in jobs]")
    run_jobs(desk, 400, "assert calls < 100, calls", "--tasks=model" if entry == "pool" else "--allow=*")


TROUBLES = {"few": "del jobs[1:]", "raises": "raise MemoryError", "dies": "os._exit(9)", "hangs": "time.sleep(60)"}
TROUBLES["catches"] = "return [MemoryError()] * len(jobs)"


@pytest.mark.long
@pytest.mark.parametrize("kind", ["plain", "mpi"])
@pytest.mark.parametrize("trouble", TROUBLES)
def test_a_task_that_can_only_take_single_jobs_loses_none(desk, kind, trouble):
    write_task(
        desk, kind, "batch=True, max_failures=1, time_limit=3",
        "time.sleep(0.11)",
        "most = max(comm.allgather(len(jobs)))" if kind == "mpi" else "most = len(jobs)",
        f"if most > 1: open('grown', 'w').close(); {TROUBLES[trouble]}",
        "return [(job['n'], len(jobs)) for job in jobs]",
    )  # fmt: skip
    log = run_jobs(desk, 30)
    assert (desk.directory / "grown").exists()
    assert log.count("its calls stay small") == (trouble == "few")
    assert "they run again" in log


@pytest.mark.long
def test_a_slow_large_call_does_not_leave_the_other_worker_idle(desk):
    write_task(
        desk, "plain", "batch=64",
        "numbers = [job['n'] for job in jobs]",
        "time.sleep(0.25)",
        "if 599 in numbers: open('last', 'w').close()",
        "while 200 in numbers and not os.path.exists('last'): time.sleep(0.01)",
        "return [(n, len(jobs)) for n in numbers]",
    )  # fmt: skip
    run_jobs(desk, 600)


@pytest.mark.long
def test_a_late_batch_shows_as_running(desk):
    write_task(
        desk, "mpi", "batch=True",
        "if max(comm.allgather(len(jobs))) >= 200 and not os.path.exists('go'):",
        "    os.symlink(str(comm.allreduce(len(jobs))), f'size{comm.rank}')",
        "    while not os.path.exists('go'): time.sleep(0.01)",
        "return [job['n'] for job in jobs]",
    )  # fmt: skip
    desk.pool("--ranks=2", "--tasks=model")
    try:
        jobs = desk.client.submit_many(desk.queue, [{"n": n} for n in range(8_000)], task="run")
        wait_until((desk.directory / "size0").is_symlink, "a large call")
        size = int((desk.directory / "size0").readlink().name)
        wait_until(lambda: jobs.statuses().get("running") == size, "the jobs to show as running")
    finally:
        desk.write("go", "")
    assert jobs.results(timeout=60) == [*range(8_000)]


@pytest.mark.long
def test_a_model_serves_forty_clients_that_each_wait_for_one_result(desk):
    desk.write("model.py", """
        import numpy, penstock
        from sklearn.ensemble import RandomForestRegressor

        rows = numpy.random.default_rng(0).random((200, 4))
        forest = RandomForestRegressor(200, max_depth=4, random_state=0).fit(rows, rows.sum(axis=1))

        @penstock.task(queue=QUEUE, batch=True, max_failures=1)
        def predict(jobs):
            return [(value, len(jobs)) for value in forest.predict([job["row"] for job in jobs])]
    """)  # fmt: skip
    desk.pool("--tasks=model")
    desk.python("""
        from concurrent.futures import ThreadPoolExecutor
        import model, penstock

        rows = model.rows.tolist()
        rows[102] = ["not a number"] * 4

        def ask(client, row):
            try:
                return model.predict.submit(client, row=row).result()
            except penstock.JobFailed as error:
                return error

        def serve(first):
            with penstock.connect() as client:
                return [ask(client, row) for row in rows[first : first + 5]]

        with ThreadPoolExecutor(40) as threads:
            answers = sum(threads.map(serve, range(0, 200, 5)), [])
        assert "not a number" in str(answers.pop(102))
        del rows[102]
        assert [value for value, _ in answers] == model.forest.predict(rows).tolist()
        assert sum(1 / size for _, size in answers) < 70
    """)
