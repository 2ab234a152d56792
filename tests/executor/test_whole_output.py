"""What calls print or write arrives whole, or an error says what is missing."""

import sys

import pytest

pytestmark = pytest.mark.slow

ELSEWHERE = """
    import os, pathlib, subprocess, sys, time, penstock
    from penstock.client.code import program

    program.identify_disk = lambda path: ("original", "another kernel", 1, False)
    pathlib.Path("input.txt").write_text("sent")
    executor = penstock.Executor(queue=QUEUE, files=["input.txt"], initializer=pathlib.Path("cache").touch)
    client = penstock.connect()

    def run(*calls):
        client.create_queue(QUEUE, exist_ok=True)
        pathlib.Path("input.txt").write_text("sent")
        client.pause(QUEUE)
        futures = [executor.submit(*call) for call in calls]
        futures[-1].job_id
        pathlib.Path("input.txt").write_text("The pool's host has another file.")
        client.resume(QUEUE)
        for future in futures:
            error = future.exception(60)
            print(repr(future.result()) if error is None else f"{error} {getattr(error, '__notes__', '')}".split("\\n"))
"""


def test_only_a_call_that_leaves_a_file_in_the_pool_s_copy_fails(desk):
    desk.pool("--allow=*", "--no-mpi", "--ranks=2")
    script = """
    def scratch():
        pathlib.Path("scratch").write_text("temporary")
        os.makedirs("__pycache__", exist_ok=True)
        pathlib.Path("__pycache__/module.pyc").touch()
        time.sleep(0.2)  # The other worker ends calls meanwhile.
        os.remove("scratch")

    def read():
        return pathlib.Path("input.txt").read_text()

    def plot():
        if not os.path.exists("out/figure.svg"):
            subprocess.run("mkdir -p out && echo picture > out/figure.svg", shell=True)

    run([scratch], [read], [read], [plot], [plot], [plot], [read])
    run([pathlib.Path("input.txt").write_text, "more"])
    """
    lines = desk.python(ELSEWHERE + script).stdout.splitlines()
    assert [*lines[:3], lines[6]] == ["None", "'sent'", "'sent'", "'sent'"]
    for line in lines[3:6]:
        assert f"has written {desk.directory}/out/figure.svg only" in line
        assert "return the data" in line
    assert f"has written {desk.directory}/input.txt only" in lines[7]


@pytest.mark.long
def test_the_lines_of_a_log_file_in_the_pool_s_copy_reach_the_program(desk):
    desk.pool("--allow=*", "--no-mpi", "--ranks=1")
    script = """
    import logging.handlers

    def work(number):
        logger = logging.getLogger("work")
        if not logger.handlers:
            logger.propagate = False
            logger.addHandler(logging.handlers.RotatingFileHandler("work.log", maxBytes=20, backupCount=9))
        logger.error("step %d", number)
        return number

    run(*([work, number] for number in range(5)))
    """
    done = desk.python(ELSEWHERE + script)
    assert done.stdout.split() == [*"01234"]
    assert sorted(line for line in done.stderr.splitlines() if "step" in line) == [f"step {n}" for n in range(5)]


@pytest.mark.long
def test_an_edit_of_a_large_file_in_the_pool_s_copy_reaches_no_other_worker(desk):
    desk.pool("--allow=*", "--no-mpi", "--ranks=2")
    script = """
    def wait_for(path):
        deadline = time.monotonic() + 30
        while not path.exists() and time.monotonic() < deadline:
            time.sleep(0.01)

    def edit(meeting):
        wait_for(meeting / "reading")
        with open("input.txt", "r+") as file:
            file.write("EDIT")
        (meeting / "edited").touch()

    def read(meeting):
        (meeting / "reading").touch()
        wait_for(meeting / "edited")
        return pathlib.Path("input.txt").read_text()[:4]

    run([edit, pathlib.Path.cwd()], [read, pathlib.Path.cwd()])
    """
    lines = desk.python(ELSEWHERE.replace('"sent"', '"sent" * 2**18') + script).stdout.splitlines()
    assert f"has written {desk.directory}/input.txt only" in lines[0]
    assert lines[1] == "'sent'"


ROWS = """
    import concurrent.futures, multiprocessing, sys, penstock, table

    executors = {
        "fork": lambda: concurrent.futures.ProcessPoolExecutor(2, multiprocessing.get_context("fork")),
        "local": lambda: penstock.Executor.local(max_workers=2),
        "shared": lambda: penstock.Executor(queue=QUEUE, create=True),
    }
    table.add("header")
    with executors[sys.argv[1]]() as executor:
        for future in [executor.submit(table.add, number) for number in range(6)]:
            print(future.exception(60))
"""
TABLES = {
    "file": "FILE = open('rows.csv', MODE)\ndef add(row): print(row, file=FILE, flush=True)",
    "handler": "import logging\nlogging.getLogger('rows').addHandler(logging.FileHandler('rows.csv', MODE))\n"
    "def add(row): logging.getLogger('rows').error(row)",
}


@pytest.mark.long
@pytest.mark.parametrize(
    ("pool", "table"),
    [
        pytest.param("local", "file", marks=pytest.mark.slow),
        pytest.param("local", "handler", marks=pytest.mark.long),
        pytest.param("--allow=*", "file", marks=pytest.mark.long),
        pytest.param("--allow=table", "file", marks=pytest.mark.long),
    ],
)
def test_a_worker_s_import_may_append_to_the_program_s_file_but_not_empty_it(desk, pool, table):
    def run(executor, mode):
        desk.write("table.py", TABLES[table].replace("MODE", mode))
        desk.write("rows.csv", "")
        if executor.startswith("--"):
            desk.pool(executor, "--no-mpi")
        errors = desk.run(sys.executable, "rows.py", "shared" if executor.startswith("--") else executor).stdout
        for process in desk.pools:  # The next pool has to import the next version of the module.
            process.terminate()
            process.wait(60)
        return errors, sorted((desk.directory / "rows.csv").read_text().split())

    desk.write("rows.py", ROWS)
    errors, rows = run(pool, "'w'")
    assert rows == ["header"]
    assert errors.count("rows.csv for writing when it is imported") == errors.count("open it for appending") == 6
    assert run(pool, "'a'  ") == run("fork", "'w'") == ("None\n" * 6, [*"012345", "header"])


LOCKING = """
import fcntl
FILE = open("rows.lock", "w")
def add(row):
    fcntl.lockf(FILE, fcntl.LOCK_EX)
    with open("rows.csv", "a") as rows:
        print(row, file=rows)
    fcntl.lockf(FILE, fcntl.LOCK_UN)
"""


@pytest.mark.long
@pytest.mark.parametrize("executor", ["fork", "local", "shared"])
def test_a_worker_s_import_may_open_an_empty_lock_file(desk, executor):
    if executor == "shared":
        desk.pool("--allow=*", "--no-mpi")
    desk.write("table.py", LOCKING)
    desk.write("rows.py", ROWS)
    assert desk.run(sys.executable, "rows.py", executor).stdout == "None\n" * 6
    assert sorted((desk.directory / "rows.csv").read_text().split()) == [*"012345", "header"]


@pytest.mark.long
@pytest.mark.parametrize("table", [*TABLES.values(), TABLES["file"].replace("True", "False")], ids=[*TABLES, "buffer"])
def test_no_call_succeeds_that_writes_to_a_file_which_was_empty_at_the_import(desk, table):
    desk.write("table.py", table.replace("MODE", "'w'"))
    desk.write("rows.py", ROWS.replace('table.add("header")', "pass"))
    assert desk.run(sys.executable, "rows.py", "local").stdout.count("open it for appending") == 6


PRINTING = """
    import concurrent.futures, logging, multiprocessing, os, sys, time, penstock

    def burst():
        print("before")
        time.sleep(1.6)  # The program prints the first line while the call is running.
        for number in range(5000):
            print("line", number)
            print("error", number, file=sys.stderr)

    def wide():
        print(*range(300_000))
        print("unfinished", end="")
        print()

    def fail():
        print("failing\\n" * 1500, end="")
        raise ValueError

    if sys.argv[1] == "fork":
        executor = concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("fork"))
    else:
        executor = penstock.Executor(queue=QUEUE, pickled=True)
    with executor:
        errors = [executor.submit(call).exception(60) for call in (burst, wide, fail)]
    print(errors)
"""


@pytest.mark.long
def test_all_printed_lines_arrive_once_from_a_shared_pool(desk):
    desk.pool("--allow=*", "--no-mpi")
    desk.write("printing.py", PRINTING)
    ours, control = (desk.run(sys.executable, "printing.py", executor) for executor in ("shared", "fork"))
    assert ours.stdout.splitlines() == control.stdout.splitlines()
    assert ours.stderr.splitlines() == control.stderr.splitlines()


@pytest.mark.long
def test_the_lines_of_all_attempts_arrive(desk):
    desk.pool("--allow=*", "--no-mpi")
    done = desk.python("""
        import penstock

        def work():
            attempt = penstock.current_job().attempt
            for number in range(2000 if attempt == 2 else 700):
                print(attempt, number)
            assert attempt == 3

        with penstock.Executor(queue=QUEUE, pickled=True, max_failures=3) as executor:
            executor.submit(work).result(60)
    """)
    counts = {1: 700, 2: 2000, 3: 700}
    assert done.stdout.splitlines() == [f"{attempt} {n}" for attempt, count in counts.items() for n in range(count)]


@pytest.mark.long
def test_output_beyond_the_limit_is_an_error_that_does_not_fail_the_call(desk):
    desk.pool("--allow=*", "--no-mpi")
    done = desk.python("""
        import penstock

        def work():
            for number in range(70_000):
                print(number, "x" * 1000)
            return penstock.current_job().attempt

        with penstock.Executor(queue=QUEUE, pickled=True) as executor:
            print("attempt", executor.submit(work).result(60))
    """)
    numbers = [line.split()[0] for line in done.stdout.splitlines()]
    assert numbers[:60_000] == [*map(str, range(60_000))]
    assert numbers[-2] == "69999"
    assert done.stdout.endswith("attempt 1\n")
    assert done.stderr.count("arrives whole up to 64 MiB") == 1


@pytest.mark.long
def test_a_running_call_s_lines_arrive_after_a_burst_and_survive_its_crash(desk):
    desk.pool("--allow=*", "--no-mpi")
    done = desk.python("""
        import os, sys, time, penstock

        class Watched:
            flush = sys.stdout.flush

            def write(self, text):
                sys.__stdout__.write(text)
                if text == "waiting\\n":
                    open("seen", "w").close()

        def work():
            print("x" * 5000, *range(3000), "waiting", sep="\\n")
            deadline = time.monotonic() + 30
            while not os.path.exists("seen") and time.monotonic() < deadline:
                time.sleep(0.01)
            print("seen", os.path.exists("seen"))
            time.sleep(0.7)  # The line reaches the log, but not the transcript.
            os._exit(1)

        sys.stdout = Watched()
        with penstock.Executor(queue=QUEUE, pickled=True, max_failures=1) as executor:
            assert executor.submit(work).exception(60)
    """)
    assert done.stdout.splitlines() == ["x" * 5000, *map(str, range(3000)), "waiting", "seen True"]
    assert "are missing or cut" not in done.stderr


@pytest.mark.long
def test_mpi_ranks_share_scratch_files_but_leave_none(desk):
    desk.pool("--allow=*", "--ranks=2")
    script = """
    @penstock.task(queue=QUEUE, ranks=2, bundle=True)
    def exchange(comm, keeps):
        if comm.rank == 1:
            pathlib.Path("mesh").write_text("shared")
        comm.Barrier()
        text = pathlib.Path("mesh").read_text()
        comm.Barrier()
        if comm.rank == 1 and not keeps:
            time.sleep(0.2)
            os.remove("mesh")
        return text
    """
    desk.write("ranks.py", "\n    import os, pathlib, time, penstock\n" + script)
    calls = """
    from ranks import exchange

    client.create_queue(QUEUE, exist_ok=True)
    client.pause(QUEUE)
    jobs = [exchange.submit(client, keeps) for keeps in (False, True)]
    os.remove("ranks.py")  # The pool's host lacks the module.
    client.resume(QUEUE)
    for job in jobs:
        try:
            print(repr(job.result(timeout=60)))
        except penstock.JobFailed as error:
            print(error)
    """
    lines = desk.python(ELSEWHERE + calls).stdout.splitlines()
    assert lines[0] == "'shared'"
    assert f"has written {desk.directory}/mesh only" in lines[1]


@pytest.mark.long
def test_a_study_in_a_notebook_reports_missing_lines_and_still_reuses_the_result(desk):
    script = """
        import contextlib, io, penstock

        def work():
            print(*range(3000), sep="\\n")
            return 7

        with contextlib.redirect_stdout(io.StringIO()) as output, penstock.Executor.local("study") as executor:
            result = executor.submit(work).result(60)
        print(result, *output.getvalue().split())
    """
    done = desk.python(script)
    assert done.stdout.split()[-900:] == [*map(str, range(2100, 3000))]
    assert done.stderr.count("Return more text as the result") == 1
    assert desk.python(script).stdout == "7\n"


@pytest.mark.long
def test_a_study_in_a_notebook_reports_a_line_that_is_cut(desk):
    done = desk.python("""
        import contextlib, io, penstock

        with contextlib.redirect_stdout(io.StringIO()) as output, penstock.Executor.local("study") as executor:
            executor.submit(lambda: print("x" * 5000)).result(60)
        print(output.getvalue().count("x"))
    """)
    assert done.stderr.count("are missing or cut") == (done.stdout != "5000\n")
