"""A call runs again if what it has added to a file is gone."""

import pytest

pytestmark = pytest.mark.slow

TABLES = """
    import subprocess
    import rows

    def open_table():
        global TABLE
        TABLE = open("of-initializer.csv", "a")

    def opened(x):
        with open("opened.csv", "a") as file:
            print(x, file=file)

    def of_initializer(x): print(x, file=TABLE)
    def of_import(x): rows.add(x)
    def of_shell(x): subprocess.run(f"echo {x} >> of-shell.csv", shell=True, check=True)

    with Pool(initializer=open_table, files=[], version="1") as pool:  # The open file in `rows` has no fingerprint.
        for function in opened, of_initializer, of_import, of_shell:
            print(list(pool.map(function, range(2))))
"""
ROWS = """
    TABLE = open("of-import.csv", "a")
    def add(x): print(x, file=TABLE)
"""


@pytest.mark.long
def test_calls_append_again_once_their_rows_are_gone(study):
    def run():
        computed = study.run(study.ours).computed
        tables = [path.read_text().split() for path in sorted(study.ours.glob("*.csv"))]
        return computed, tables

    study.create(TABLES, {"rows.py": ROWS})
    assert run() == (8, [["0", "1"]] * 4)

    for path in study.ours.glob("*.csv"):
        path.write_text("0\n1\nnote\n")
    assert run() == (0, [["0", "1", "note"]] * 4)

    for path in study.ours.glob("*.csv"):
        path.write_text("header\n")
    assert run() == (8, [["header", "0", "1"]] * 4)


@pytest.mark.long
def test_a_task_of_a_pool_appends_again_to_the_file_that_its_module_has_opened(desk):
    tasks = """
        import logging
        from penstock import task

        TABLE = open("table.csv", "a")
        LOG = logging.getLogger("lab")
        LOG.addHandler(logging.FileHandler("lab.txt"))

        @task(queue=QUEUE, reuse=True, version="1")
        def add(x):
            LOG.warning("adding")
            print(x, file=TABLE)
    """
    script = "import lab; job = lab.add.enqueue(7); job.result(60); print(job.offset)"
    desk.write("lab.py", tasks)
    desk.pool("--tasks=lab", "--no-mpi")
    assert desk.python(script).stdout == "0\n"
    desk.write("lab.txt", "")
    assert desk.python(script).stdout == "0\n"
    table = desk.write("table.csv", "")
    assert (desk.python(script).stdout, table.read_text()) == ("1\n", "7\n")


@pytest.mark.long
def test_a_new_call_does_not_cost_the_rows_of_a_table_that_each_worker_empties(study):
    study.create("""
        def open_table():
            global TABLE
            TABLE = open("table.csv", "w")

        def work(x):
            print(x, file=TABLE, flush=True)

        with Pool(initializer=open_table) as pool:
            print(list(pool.map(work, range(2))))
    """)
    study.check(computed=2)
    study.edit("range(2)", "range(3)")
    assert 'table.csv, which stays open with the mode "w"' in study.check(computed=3).stderr


@pytest.mark.long
def test_a_file_that_each_worker_opens_for_itself_does_not_prevent_reuse(study):
    study.start("""
        import os

        def open_log():
            global LOG
            LOG = open(f"worker-{os.getpid()}.log", "w")

        def work(x):
            print(x, file=LOG)

        with Pool(initializer=open_log) as pool:
            print(list(pool.map(work, range(3))))
    """)


@pytest.mark.long
def test_all_calls_write_a_shared_hdf5_file_again_once_it_is_deleted(study):
    h5py = pytest.importorskip("h5py")
    study.create("""
        import h5py

        def work(x):
            with h5py.File("all.h5", "a") as file:
                file[str(x)] = [x]
    """)
    assert [study.run(study.ours).computed for _ in range(2)] == [3, 0]
    (study.ours / "all.h5").unlink()
    assert study.run(study.ours).computed == 3
    with h5py.File(study.ours / "all.h5") as file:
        assert [*file] == ["0", "1", "2"]
