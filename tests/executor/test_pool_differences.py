"""A shared pool never computes with code, globals or files that it knows to differ from the program's."""

import sqlite3
from contextlib import closing

import pytest
from upgrade.old_release import LAST, unpack_release

pytestmark = pytest.mark.slow

# This prints the result of each call, or the number of its failures and its error.
CALLS = """
import penstock, model
{prepare}
with penstock.Executor(queue=QUEUE, {options}) as executor:
    for function in [{functions}]:
        future = executor.submit(function)
        if (error := future.exception(60)) is None:
            print(future.result())
        else:
            print(penstock.connect().job(future.job_id).describe().failures, str(error).replace("\\n", " "))
"""


def call(desk, functions, prepare="", options="", **variables):
    """Run a program in the directory `mine`. Return its line for each call, and its stderr."""
    script = CALLS.format(prepare=prepare, options=options, functions=functions)
    done = desk.python(script, "mine/main.py", **variables)
    return done.stdout.splitlines(), done.stderr


def start_pool(desk, allowed, files, *options):
    """Give the program and the pool equal files in different directories, and start the pool."""
    for name, text in files.items():
        desk.write(f"mine/{name}", text)
        desk.write(f"srv/pool/{name}", text)
    desk.pool(f"--allow={allowed}", "--no-mpi", *options, cwd="srv/pool")


RATES = {
    "model.py": """
        import os, pathlib
        RATE = 19
        REGION = os.environ.get("REGION", "north")
        def rate():
            pathlib.Path("has-run").touch()
            return RATE
        def region(): return REGION
        def same(x): return RATE and x
        def late_rate():
            import late
            return late.RATE
    """,
    "late.py": "RATE = 1",
}


@pytest.mark.long
@pytest.mark.parametrize("allowed", ["model", "*"])
def test_another_value_of_a_global_fails_every_call_for_good(desk, allowed):
    start_pool(desk, allowed, RATES)
    lines, _ = call(desk, "model.rate, model.rate", "model.RATE = 7", "max_failures=5")
    assert [line[:2] for line in lines] == ["1 "] * 2
    assert all("other values than this program for model.RATE" in line and "state=True" in line for line in lines)
    assert not [*desk.directory.rglob("has-run")]

    (line,), _ = call(desk, "model.region", REGION="south")
    assert "model.REGION" in line
    assert "read the variable inside the function" in line
    # Only the call itself imports this module.
    lines, _ = call(desk, "model.late_rate, model.late_rate", "import late; late.RATE = 2")
    assert ["other values than this program for late.RATE" in line for line in lines] == [True, True]
    assert call(desk, "model.rate", "model.RATE = 7", "bundle=False") == (["19"], "")


@pytest.mark.long
def test_a_difference_fails_the_calls_of_a_block(desk):
    start_pool(desk, "model", RATES)
    script = """
        import penstock, model
        model.RATE = 7
        with penstock.Executor(queue=QUEUE) as executor:
            list(executor.map(model.same, range(6), chunksize=3, timeout=60))
    """
    assert "other values than this program for model.RATE" in desk.python(script, "mine/main.py", code=1).stderr


@pytest.mark.long
def test_a_setting_fails_calls_only_if_it_changes_numbers(desk):
    source = (
        "import decimal, numpy\ndef third(): return str(decimal.Decimal(1) / 3)\ndef one(): return int(numpy.cos(0))"
    )
    start_pool(desk, "model", {"model.py": source})
    (line,), _ = call(desk, "model.third", "import decimal; decimal.getcontext().prec = 3")
    assert "other values than this program for the context of decimal" in line
    assert call(desk, "model.one", "import numpy; numpy.set_printoptions(precision=2)")[0] == ["1"]


@pytest.mark.long
def test_another_version_of_a_module_fails_every_call_for_good(desk):
    start_pool(desk, "model", RATES)
    desk.write("mine/late.py", "RATE = 2")
    lines, _ = call(desk, "model.region, model.late_rate, model.late_rate")
    assert lines[0] == "north"  # This call does not import the module.
    assert ["runs another version of late" in line for line in lines[1:]] == [True, True]

    desk.write("mine/model.py", RATES["model.py"].replace("return RATE\n", "return 2 * RATE\n"))
    lines, _ = call(desk, "model.rate, model.rate", options="max_failures=5")
    assert [line[:2] for line in lines] == ["1 "] * 2
    assert all("another version of late, model" in line and "restart the pool" in line for line in lines)
    assert not [*desk.directory.rglob("has-run")]


OWN_SETTINGS = """
    import os, pathlib, penstock

    ROOT = pathlib.Path(__file__).resolve().parent
    PATHS = {"data": [str(ROOT / "data")], "above": ROOT.parent, "url": f"sqlite:///{ROOT}/db", "fixed": "/mnt/data"}
    THREADS = int(os.environ.get("OMP_NUM_THREADS", "64"))
    CHUNK = 100 * THREADS
    CACHE = pathlib.Path.home() / ".cache"
    DATABASE = None

    class Counter:
        def __init__(self): self.calls = 0
        def count(self):
            self.calls += 1
            return self.calls

    COUNTER = Counter()

    def connect():
        global DATABASE
        DATABASE = "connected"

    def count():
        assert ROOT and PATHS and CHUNK and CACHE
        return COUNTER.count()

    def database(): return DATABASE
"""


@pytest.mark.long
def test_the_pool_s_own_paths_variables_and_state_are_normal(desk):
    start_pool(desk, "model", {"model.py": OWN_SETTINGS})
    edited = OWN_SETTINGS.replace("100 * THREADS", "(100*THREADS)  # rows") + "    if __name__ == '__main__': count()"
    desk.write("mine/model.py", edited)
    variables = {"OMP_NUM_THREADS": "77", "HOME": str(desk.directory)}
    assert call(desk, "model.count, model.connect", **variables) == (["1", "None"], "")
    assert call(desk, "model.count, model.database", **variables) == (["2", "connected"], "")


@pytest.mark.long
def test_what_the_initializer_sets_is_no_difference(desk):
    start_pool(desk, "*", RATES)
    assert call(desk, "model.rate", options="initializer=setattr, initargs=(model, 'RATE', 7)") == (["7"], "")


@pytest.mark.long
def test_an_object_of_another_version_of_a_library_fails_no_call(desk):
    library = "__version__ = {0!r}\nclass Scaler:\n    def __init__(self): self.made_by = {0!r}"
    desk.write("new/site-packages/scaling.py", library.format("2"))
    desk.write("old/site-packages/scaling.py", library.format("1"))
    desk.environment["PYTHONPATH"] = str(desk.directory / "old/site-packages")
    start_pool(desk, "model", {"model.py": "import scaling\nS = scaling.Scaler()\ndef made_by(): return S.made_by"})
    assert call(desk, "model.made_by", PYTHONPATH=str(desk.directory / "new/site-packages"))[0] == ["1"]


@pytest.mark.long
def test_a_program_of_the_last_release_is_not_refused_for_comments_and_paths(desk):
    release = unpack_release(desk.directory / "release", LAST)
    start_pool(desk, "model", {"model.py": OWN_SETTINGS})
    desk.write("mine/model.py", OWN_SETTINGS + "    # a comment")
    assert call(desk, "model.count", PYTHONPATH=str(release.path))[0] == ["1"]


FILES = {
    "model.py": """
        import contextlib, pathlib
        def other(): return pathlib.Path("other.txt").read_text()
        def hidden():
            with contextlib.suppress(Exception):
                return other()
        def overwrite(): pathlib.Path("equal.txt").write_text("changed")
        def equal(): return pathlib.Path("equal.txt").read_text()
        def of_pool(): return pathlib.Path("pool.txt").read_text()
    """,
    "equal.txt": "equal",
    "other.txt": "the pool's",
}


@pytest.mark.long
@pytest.mark.parametrize(("allowed", "options"), [("model", ""), ("*", "pickled=True")], ids=["by name", "pickled"])
def test_a_relative_path_must_not_be_another_file_in_the_program_s_directory(desk, allowed, options):
    start_pool(desk, allowed, FILES)
    desk.write("mine/other.txt", "the program's")
    desk.write("srv/pool/pool.txt", "pool")
    lines, _ = call(desk, "model.other, model.hidden, model.overwrite, model.equal, model.of_pool", options=options)
    assert ["in the pool, but" in line and "absolute path" in line for line in lines[:3]] == [True] * 3
    assert lines[3:] == ["equal", "pool"]
    if allowed == "*":  # This is the remedy that the error names.
        assert call(desk, "model.other", options="bundle=True")[0] == ["the program's"]


CACHING = """
    import functools, os, socket, sqlite3, subprocess

    @functools.cache
    def price():
        return sqlite3.connect("prices.db").execute("select * from prices").fetchone()[0]

    def run(): subprocess.run(["true"], check=True)
    def connect():
        with socket.create_server(("127.0.0.1", 0)) as server:
            socket.create_connection(server.getsockname()).close()
    def compile(): import lmdb
    def compute():
        import numpy
        return int(numpy.cos(0))
    def pid(): return os.getpid()
"""


def set_price(desk, price):
    with closing(sqlite3.connect(desk.directory / "mine/prices.db")) as database:
        database.executescript(f"drop table if exists prices; create table prices as select {price}")


@pytest.mark.long
def test_a_worker_that_has_read_a_database_serves_no_other_program(desk):
    desk.write("mine/model.py", CACHING)
    desk.pool("--allow=*", "--no-mpi")
    for price in (1, 2):
        set_price(desk, price)
        (first_pid, result, last_pid), _ = call(desk, "model.pid, model.price, model.pid")
        assert (result, first_pid) == (str(price), last_pid)


@pytest.mark.long
@pytest.mark.parametrize(
    ("function", "is_kept"), [("run", False), ("connect", False), ("compile", False), ("compute", True)]
)
def test_programs_share_a_worker_until_it_has_used_something_unchecked(desk, function, is_kept):
    desk.write("mine/model.py", CACHING)
    desk.pool("--allow=*", "--no-mpi")
    (_, first_pid), _ = call(desk, f"model.{function}, model.pid")
    (second_pid,), _ = call(desk, "model.pid")
    assert (first_pid == second_pid) == is_kept


@pytest.mark.long
def test_a_pool_that_runs_its_own_modules_keeps_their_state(desk):
    desk.write("mine/model.py", CACHING)
    desk.pool("--allow=model", "--no-mpi", cwd="mine")
    for price in (1, 2):
        set_price(desk, price)
        assert call(desk, "model.price") == (["1"], "")
