"""`Executor.local` applies the hooks, the rate and the validator of a task as a pool does."""

import json
import sys

import pytest

pytestmark = pytest.mark.slow

TASKS = """
    import asyncio, os, time
    import penstock
    from variables import current, tenant

    FACTOR = 1

    def note(text):
        with open("notes", "a") as file:
            print(text, file=file)

    @penstock.around_worker
    def load():
        global FACTOR
        time.sleep(1.3)  # This does not count for a time limit.
        FACTOR = 10
        token = tenant.set("acme")
        note("start")
        yield
        tenant.reset(token)
        note("end")

    @penstock.around_job
    async def name_job(job):
        current.set(job.task)
        try:
            yield
        except KeyError as error:
            raise ValueError("translated") from error

    def observe(x):
        return [x * FACTOR, tenant.get(), current.get()]

    @penstock.task(queue="lab", time_limit="1s")
    def scale(x):
        return observe(x)

    @penstock.task(queue="lab")
    async def awaited(x):
        return await asyncio.sleep(0, observe(x))

    @penstock.task(queue="lab", batch=True)
    def batched(jobs):
        return [observe(job["x"]) for job in jobs]

    @penstock.task(queue="lab", max_failures=1)
    def failing(x):
        raise KeyError(x)
"""
PROGRAM = """
    import json

    def plain():
        return [tenant.get(), current.get()]

    with penstock.Executor.local(max_workers=1) as executor:
        assert executor.submit(plain).result(60) == ["nobody", "no job"]
        assert not os.path.exists("notes")
        results = [executor.submit(task, x=2).result(60) for task in (scale, awaited, batched)]
        results += executor.map(scale, [executor.submit(abs, -3), 4], timeout=60)
        assert executor.submit(plain).result(60) == ["nobody", "no job"]
        assert executor.submit(scale.function, 0).result(60) == [0, "nobody", "no job"]
        print(json.dumps([*results, repr(executor.submit(failing, 1).exception(60))]))
"""
RESULTS = [[20, "acme", name] for name in ("scale", "awaited", "batched")]


@pytest.fixture(autouse=True)
def write_variables(desk):
    desk.write(
        "variables.py",
        """
        from contextvars import ContextVar

        tenant = ContextVar("tenant", default="nobody")
        current = ContextVar("current", default="no job")
        """,
    )


@pytest.mark.parametrize("place", [pytest.param("module", marks=pytest.mark.long), "script"])
def test_a_task_runs_inside_its_hooks_and_a_plain_function_does_not(desk, place):
    desk.write("lab.py", TASKS)
    done = desk.python((TASKS if place == "script" else "\n    from lab import *") + PROGRAM)
    assert json.loads(done.stdout) == [
        *RESULTS,
        [30, "acme", "scale"],
        [40, "acme", "scale"],
        "ValueError('translated')",
    ]
    assert (desk.directory / "notes").read_text().split() == ["start", "end"]
    assert done.stderr == ""


@pytest.mark.long
def test_a_pool_gives_the_same_results(desk):
    desk.write("lab.py", TASKS.replace('"lab"', repr(desk.queue)))
    desk.pool("--tasks=lab", queue=False)
    jobs = [desk.client.submit(desk.queue, {"x": 2}, task=name) for name in ("scale", "awaited", "batched")]
    assert [job.result(60) for job in jobs] == RESULTS


@pytest.mark.long
def test_a_task_has_the_hooks_of_the_script_but_not_those_of_an_unrelated_module(desk):
    desk.write("lab.py", TASKS)
    desk.write("other.py", "import os, penstock\n@penstock.task\ndef read(): return os.environ.get('MODE')")
    done = desk.python("""
        import os, lab, other, penstock

        @penstock.around_worker
        def connect():
            if not os.path.exists("is-up"):
                raise ConnectionError("the database is down")
            os.environ["MODE"] = "connected"
            yield

        with penstock.Executor.local(max_workers=1) as executor:
            print(repr(executor.submit(other.read).exception(60)))
            open("is-up", "w").close()
            print(*[executor.submit(other.read).result(60) for _ in range(2)], os.path.exists("notes"))
    """)
    assert done.stdout.splitlines() == ["ConnectionError('the database is down')", "connected connected False"]


@pytest.mark.long
def test_the_hooks_of_an_mpi_task_run_on_each_rank(desk):
    pytest.importorskip("mpi4py")
    mpi_tasks = """
    @penstock.task(ranks=2)
    def collective(comm, x):
        return comm.allgather(observe(x))

    @penstock.task(ranks=2, batch=True)
    def shared(comm, jobs):
        seen = comm.allgather(observe(1))
        return [seen for job in jobs]
    """
    desk.write("lab.py", TASKS + mpi_tasks)
    done = desk.python("""
        import json, lab, penstock

        def plain():
            return lab.current.get()

        with penstock.Executor.local(max_workers=2) as executor:
            results = [executor.submit(task, x=1).result(60) for task in (lab.collective, lab.shared)]
            print(json.dumps([*results, executor.options(ranks=2).submit(plain).result(60)]))
    """)
    assert json.loads(done.stdout) == [[[10, "acme", "collective"]] * 2, [[10, "acme", "shared"]] * 2, "no job"]


STUDY = """
    import pathlib, penstock

    MODEL = OFFSET = None
    BONUS = 0

    @penstock.around_worker
    def load():
        global MODEL
        MODEL = int(pathlib.Path("model").read_text()) + BONUS
        yield

    @penstock.around_job
    def shift(job):
        global OFFSET
        OFFSET = 1 * int(pathlib.Path("offset").read_text())
        yield

    @penstock.task
    def predict(x):
        return x * MODEL + OFFSET
"""
STUDY_RUN = """
    with penstock.Executor.local("study", max_workers=1) as executor:
        print(*executor.map(predict, [1, 2], timeout=60))
"""


@pytest.mark.long
@pytest.mark.parametrize("place", ["module", "script"])
def test_the_code_and_the_inputs_of_hooks_count_for_reuse(desk, place):
    def run(tasks):
        desk.write("lab.py", tasks)
        desk.write("study.py", (tasks if place == "script" else "\n    from lab import *") + STUDY_RUN)
        return desk.run(sys.executable, "study.py")

    desk.write("model", "10")
    desk.write("offset", "1")
    assert run(STUDY).stdout == "11 21\n"
    done = run(STUDY)
    assert (done.stdout, "2 reused" in done.stderr) == ("11 21\n", True), done.stderr
    desk.write("model", "20")
    assert run(STUDY).stdout == "21 41\n"
    desk.write("offset", "2")
    assert run(STUDY).stdout == "22 42\n"
    assert run(STUDY.replace("1 * int", "3 * int")).stdout == "26 46\n"


@pytest.mark.long
def test_a_plain_function_is_not_reused_after_an_edit_of_a_hook_that_it_has_seen(desk):
    desk.write("model", "10")
    desk.write("offset", "0")
    program = STUDY_RUN + "        print(executor.submit(lambda: MODEL).result(60))\n"
    assert desk.python(STUDY + program).stdout.split() == ["10", "20", "10"]
    assert desk.python(STUDY.replace("+ BONUS", "* 3") + program).stdout.split() == ["30", "60", "30"]


@pytest.mark.long
def test_a_study_gets_new_workers_when_an_input_of_a_started_hook_changes(desk):
    desk.write("model", "10")
    desk.write("offset", "0")
    program = """
    with penstock.Executor.local("study", max_workers=1) as executor:
        for BONUS in 0, 5:
            print(executor.submit(predict, 1).result(60))
    """
    assert desk.python(STUDY + program).stdout.split() == ["10", "15"]


@pytest.mark.long
def test_a_rate_limits_the_calls_and_retries_of_its_queue_and_no_others(desk):
    done = desk.python("""
        import json, time, penstock

        def note_start():
            with open("starts", "a") as file:
                print(time.monotonic(), file=file)

        @penstock.task(queue="api", rate="5/s", max_failures=2)
        def fetch(x):
            note_start()
            if x == 0 and not penstock.current_job().failures:
                raise ConnectionError
            return x

        @penstock.task(queue="api")
        def post():
            note_start()

        @penstock.task(rate="1/h")
        def rare():
            return "ran"

        with penstock.Executor.local(max_workers=2) as executor:
            assert executor.submit(rare).result(60) == "ran"
            waiting = [executor.submit(rare) for _ in range(10)]
            futures = [*(executor.submit(fetch, x) for x in range(4)), executor.submit(post)]
            assert [*executor.map(abs, range(100), timeout=60)] == [*range(100)]
            assert [future.result(60) for future in futures] == [0, 1, 2, 3, None]
            assert all(future.cancel() for future in waiting)
    """)
    starts_s = sorted(map(float, (desk.directory / "starts").read_text().split()))
    assert len(starts_s) == 6
    assert starts_s[-1] - starts_s[0] > 0.7  # It is 1 s unless the first call is slow to start.
    assert done.stderr == ""


@pytest.mark.long
def test_cancelled_calls_do_not_keep_their_turns_in_a_study(desk):
    done = desk.python("""
        import penstock

        @penstock.task(rate="2/s")
        def fetch(x):
            return x

        with penstock.Executor.local("study", max_workers=2) as executor:
            futures = [executor.submit(fetch, x) for x in range(300)]
            executor.submit(abs, 1).result(60)
            for future in futures:
                future.cancel()
            print(*executor.map(fetch, [-1, -2, -3], timeout=60))
    """)
    assert done.stdout == "-1 -2 -3\n"
    assert "-3" in desk.penstock("study", "results", "study").stdout


@pytest.mark.long
@pytest.mark.parametrize("directory", [None, "study"])
def test_the_results_of_futures_are_validated(desk, directory):
    done = desk.python(f"""
        import functools, penstock

        def check(x, factor=1):
            if x * factor <= 0:
                raise ValueError("must be positive")

        @penstock.task(validate=check)
        def scale(x, factor=1):
            return x * factor

        with penstock.Executor.local({directory!r}, max_workers=1) as executor:
            three = executor.submit(abs, 3)
            print(executor.submit(scale, three, 2).result(60))
            print(executor.submit(functools.partial(scale, factor=-1), three).exception(60))
        with penstock.Executor.local(max_workers=1) as executor:
            try:
                executor.submit(scale, three, 0)
            except penstock.InvalidArgument as error:
                print(error)
    """)
    result, failure, refusal = done.stdout.splitlines()
    assert (result, refusal) == ("6", "scale: must be positive")
    assert failure.endswith("InvalidArgument: scale: must be positive")


@pytest.mark.long
def test_a_hook_that_a_notebook_defines_again_runs_once(desk):
    cell = "@penstock.around_job\ndef announce(job):\n    print({!r})\n    yield\n"
    task = "@penstock.task\ndef work(): pass\n"
    call = "with penstock.Executor.local(max_workers=1) as executor: executor.submit(work).result(60)"
    program = "import penstock\n" + cell.format("old") + cell.format("new") + task + call
    assert desk.run(sys.executable, "-c", program).stdout == "new\n"
