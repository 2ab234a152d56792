"""Calls that update one shared file run again exactly if the file has lost their updates."""

import ast
import shutil

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.long]

SCRIPT = """
    import contextlib, json, os, sqlite3, zipfile
    import h5py, penstock

    def add_dataset(i):
        with h5py.File("out/data.h5", "a") as file:
            file[str(i)] = i

    def add_row(i):
        with contextlib.closing(sqlite3.connect("out/rows.db", autocommit=True)) as database:
            database.execute("create table if not exists items(i)")
            database.execute("insert into items values (?)", [i])

    def add_member(i):
        with zipfile.ZipFile("out/members.zip", "a") as archive:
            archive.writestr(str(i), "text")

    def add_entry(i):
        entries = json.load(open("out/list.json")) if os.path.exists("out/list.json") else []
        with open("out/list.json", "w") as file:
            json.dump([*entries, i], file)

    os.makedirs("out", exist_ok=True)
    with penstock.Executor.local("study", max_workers=1, files=[]) as executor:
        for function in add_dataset, add_row, add_member, add_entry:
            futures = [executor.submit(function, int(i)) for i in os.environ["POINTS"]]
            for future in futures:
                future.result()
    contents = [
        h5py.File("out/data.h5"),
        [i for (i,) in sqlite3.connect("out/rows.db").execute("select i from items")],
        zipfile.ZipFile("out/members.zip").namelist(),
        json.load(open("out/list.json")),
    ]
    print({"".join(sorted(map(str, points))) for points in contents})
"""


def run(desk, points):
    """Submit a call for each digit, and return the digits that all of the files have afterwards."""
    done = desk.python(SCRIPT, POINTS=points)
    assert done.returncode == 0, done.stderr
    (contents,) = ast.literal_eval(done.stdout)
    return contents


def test_a_loop_of_submit_adds_each_entry_once(desk):
    assert run(desk, "012") == "012"
    assert run(desk, "01") == "012"
    assert run(desk, "3012") == "0123"


def test_a_deletion_is_remembered_after_other_calls_have_made_the_file_again(desk):
    assert run(desk, "012") == "012"
    shutil.rmtree(f"{desk.directory}/out")
    assert run(desk, "30") == "03"
    assert run(desk, "0123") == "0123"


def test_only_the_calls_after_a_restored_backup_run_again(desk):
    assert run(desk, "0") == "0"
    shutil.copytree(f"{desk.directory}/out", f"{desk.directory}/backup")
    assert run(desk, "012") == "012"
    shutil.copytree(f"{desk.directory}/backup", f"{desk.directory}/out", dirs_exist_ok=True)
    assert run(desk, "012") == "012"


def test_one_executor_notices_a_deletion_between_its_calls(desk):
    script = """
        import pathlib, penstock

        def add(i):
            path = pathlib.Path("list.txt")
            path.write_text(str(i) + (path.read_text() if path.exists() else ""))

        with penstock.Executor.local("study", max_workers=1) as executor:
            for is_deleting in False, True, False:
                for i in range(3):
                    executor.submit(add, i).result()
                print(pathlib.Path("list.txt").read_text())
                if is_deleting:
                    pathlib.Path("list.txt").unlink()
    """
    assert desk.python(script).stdout.split() == ["210"] * 3


def test_a_call_that_creates_an_hdf5_file_anew_runs_before_the_calls_that_fill_it(desk):
    script = """
        import h5py, os, penstock

        def create():
            h5py.File("data.h5", "w").close()

        def add(name, value):
            with h5py.File("data.h5", "a") as file:
                file[name] = value

        with penstock.Executor.local("study", max_workers=1) as executor:
            executor.submit(create).result()
            list(executor.map(add, "ab", [int(os.environ["VALUE"])] * 2))
        print({name: int(dataset[()]) for name, dataset in h5py.File("data.h5").items()})
    """
    for value in 1, 1, 2:
        assert ast.literal_eval(desk.python(script, VALUE=str(value)).stdout) == {"a": value, "b": value}
