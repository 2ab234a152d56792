"""A call that has used something unchecked runs again, unless it is declared reusable. Other calls are reused.

Each call returns its value together with a random token, which shows whether it has run.
"""

import json
import shutil
import sqlite3
import textwrap
import threading
from contextlib import closing
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from importlib.util import find_spec

import pytest
from kit.postgres import postgres

pytestmark = pytest.mark.slow

STUDY = """
import json, os, penstock

def stamp(function):
    return function(), os.urandom(8).hex()

if __name__ == "__main__":
    with penstock.Executor.local("study", max_workers=1, {options}) as executor:
        print(json.dumps({{call.__name__: executor.submit(stamp, call).result() for call in CALLS}}))
"""


class Runs:
    """Runs a study that makes the calls in the script's list CALLS, in that order and in one worker."""

    def __init__(self, desk, source):
        self.desk = desk
        self.source = textwrap.dedent(source)
        self.values = {}
        self.stderr = ""
        self._tokens = set()

    def compute(self, options="", **variables):
        """Run the study, and return the names of the calls that were not reused."""
        done = self.desk.python(self.source + STUDY.format(options=options), **variables)
        results = json.loads(done.stdout.splitlines()[-1])
        self.values = {name: value for name, (value, _) in results.items()}
        self.stderr = done.stderr

        computed = [name for name, (_, token) in results.items() if token not in self._tokens]
        self._tokens.update(token for _, token in results.values())
        return computed


class Handler(SimpleHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def send_response(self, code, message=None):
        """Answer a request for a range, which Polars makes, with the only byte of the file."""
        is_range = "Range" in self.headers
        super().send_response(206 if is_range else code)
        if is_range:
            self.send_header("Content-Range", "bytes 0-0/1")

    def log_message(self, *arguments):
        pass


@pytest.fixture
def url(desk):
    """Serve the directory `served`, and return the address of its file `rate`."""
    directory = desk.write("served/rate", "2").parent
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(Handler, directory=directory)) as server:
        thread = threading.Thread(target=server.serve_forever, args=[0.01])
        thread.start()
        desk.environment["no_proxy"] = "127.0.0.1"
        yield f"http://127.0.0.1:{server.server_port}/rate"
        server.shutdown()
        thread.join()


SERVERS = """
    import asyncio, functools, http.client, socket, urllib.parse, urllib.request, penstock
    URL = {url!r}
    HOST, PORT = urllib.parse.urlsplit(URL).netloc.split(":")

    def step():
        return penstock.current_job().step("only", int, "1")

    def name_lookup():
        return len(socket.getaddrinfo(HOST, PORT))

    def with_urllib():
        with urllib.request.urlopen(URL) as reply:
            return int(reply.read())

    def with_requests():
        import requests
        return int(requests.get(URL).text)

    def in_subtask():
        async def fetch():
            ((reader, writer),) = await asyncio.gather(asyncio.open_connection(HOST, PORT))
            writer.write(b"GET /rate HTTP/1.0\\r\\n\\r\\n")
            reply = await reader.read()
            writer.close()
            return int(reply.split()[-1])
        return asyncio.run(fetch())

    def with_client():
        with penstock.connect({endpoint!r}) as client:
            return client.describe(QUEUE).next

    def after_closing():
        return 0

    def over_open_connection():
        connection = vars(http.client).setdefault("shared", http.client.HTTPConnection(HOST, PORT))
        connection.request("GET", "/rate")
        return int(connection.getresponse().read())

    def over_it_again():
        return over_open_connection()

    CALLS = [
        step, name_lookup, with_urllib, with_requests, in_subtask, with_client, after_closing,
        over_open_connection, over_it_again,
    ]
"""


@pytest.mark.long
def test_a_call_that_has_asked_a_server_is_reused_only_with_an_age(desk, url):
    pytest.importorskip("requests")
    fetching = ["with_urllib", "with_requests", "in_subtask", "over_open_connection", "over_it_again"]
    desk.client.create_queue(desk.queue)
    runs = Runs(desk, SERVERS.format(url=url, endpoint=desk.daemon.endpoint))
    runs.compute("files=[]")
    assert "a later run will compute the results of stamp again, because the calls use a server" in runs.stderr
    assert ('reuse="30d"' in runs.stderr, "files=" in runs.stderr) == (True, False)

    desk.write("served/rate", "3")
    desk.client.submit(desk.queue, 0)
    assert {*runs.compute("files=[]")} == {*fetching, "with_client"}
    assert [runs.values[name] for name in [*fetching, "with_client"]] == [3, 3, 3, 3, 3, 1]
    assert "3 reused, 6 run (the calls use a server, which Penstock cannot check. To reuse" in runs.stderr

    assert runs.compute("reuse='1h'") == []


@pytest.mark.long
def test_a_url_that_polars_opens_is_a_server(desk, url):
    pytest.importorskip("polars")
    source = f"""
        def scan():
            import polars
            return polars.scan_csv({url!r}, has_header=False).collect().item()

        CALLS = [scan]
    """
    runs = Runs(desk, source)
    runs.compute()
    desk.write("served/rate", "3")
    assert (runs.compute(), runs.values) == (["scan"], {"scan": 3})
    assert runs.compute("reuse='1h'") == []


@pytest.mark.long
def test_a_connection_that_the_module_of_a_task_has_opened_is_a_server(desk, url):
    tasks = f"""
        import http.client
        from penstock import task

        CONNECTION = http.client.HTTPConnection({url.split("/")[2]!r})
        CONNECTION.connect()

        @task(queue=QUEUE, reuse=True, version="1")
        def fetch():
            CONNECTION.request("GET", "/rate")
            return int(CONNECTION.getresponse().read())
    """
    script = "import lab; print(lab.fetch.enqueue().result(60))"
    desk.write("lab.py", tasks)
    desk.pool("--tasks=lab", "--no-mpi")
    assert desk.python(script).stdout == "2\n"
    desk.write("served/rate", "3")
    assert desk.python(script).stdout == "3\n"


DATABASE = """
    import importlib, sys

    def connect():  # Libraries such as pandas and SQLAlchemy import their drivers like this.
        return importlib.import_module("psy" + "copg").connect(host={host!r}, user="postgres", autocommit=True)

    def only_imported():
        import psycopg
        return 0

    def query():
        with connect() as connection:
            return connection.execute("select x from numbers").fetchone()[0]

    def after_closing():
        return 0

    def keep():
        sys.shared = connect()

    def over_open_connection():
        return vars(sys)["shared"].execute("select x from numbers").fetchone()[0]

    CALLS = [only_imported, query, after_closing, keep, over_open_connection]
"""


@pytest.mark.long
def test_a_database_driver_that_connects_in_compiled_code_is_a_server(desk):
    with postgres() as (host, database):
        database.execute("create table numbers as select 1 as x")
        runs = Runs(desk, DATABASE.format(host=host))
        runs.compute()
        database.execute("update numbers set x = 2")
        assert runs.compute() == ["query", "keep", "over_open_connection"]
        assert runs.values["query"] == runs.values["over_open_connection"] == 2


@pytest.mark.long
def test_the_files_that_polars_and_pyarrow_open_without_python_code_count(desk):
    source = """
        import polars, pyarrow

        def in_sql(): return polars.sql("select x from read_csv('numbers.csv')").collect().item()
        def mapped(): return int(pyarrow.memory_map("numbers.csv").read().split()[1])
        def opened(): return int(pyarrow.OSFile("numbers.csv").read().split()[1])

        CALLS = [in_sql, mapped, opened]
    """
    desk.write("numbers.csv", "x\n1\n")
    runs = Runs(desk, source)
    runs.compute()
    assert runs.compute() == ["in_sql"]
    desk.write("numbers.csv", "x\n2\n")
    runs.compute()
    assert runs.values == {"in_sql": 2, "mapped": 2, "opened": 2}


@pytest.mark.long
def test_an_idle_import_and_a_child_that_has_exited_leave_other_calls_checked(desk):
    source = """
        import os, sqlite3

        def only_imported():
            return sqlite3.sqlite_version

        def leave_child():
            if not (pid := os.fork()):
                os._exit(0)
            os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)

        def afterwards():
            return 0

        CALLS = [only_imported, leave_child, afterwards]
    """
    runs = Runs(desk, source)
    runs.compute()
    assert runs.compute() == ["leave_child"]


DATES = """
    import dataclasses, functools, time
    from datetime import UTC, date, datetime

    @dataclasses.dataclass
    class Entry:
        created: datetime = dataclasses.field(default_factory=datetime.now)

    @dataclasses.dataclass
    class Event:
        created: datetime = dataclasses.field(default_factory=functools.partial(datetime.now, UTC))

    class Simulation:
        def now(self): return 5

    def year_of(seconds): return time.gmtime(seconds).tm_year

    def simulated(): return Simulation().now()
    def timed(): return time.time() + time.perf_counter()
    def converted(): return time.strftime("%Y", time.gmtime(0)), datetime.fromtimestamp(0).year, year_of(0)
    def given(): return Entry(datetime(2000, 1, 1)).created.year
    def now(): return datetime.now().year
    def now_again(): return now()
    def today(): return date.today().year
    def formatted(): return time.strftime("%Y")
    def without_time(): return year_of(None)
    def default(): return Entry().created.year
    def partial_default(): return Event().created.year

    CALLS = [now, now_again, today, simulated, timed, converted, given, formatted, without_time, default]
    CALLS.append(partial_default)
"""
DATE_READERS = ["now", "now_again", "today", "formatted", "without_time", "default", "partial_default"]


@pytest.mark.long
def test_a_call_that_has_read_the_date_is_reused_only_with_an_age(desk):
    runs = Runs(desk, DATES)
    runs.compute()
    assert "the calls use the date" in runs.stderr
    assert runs.compute() == DATE_READERS
    assert runs.compute("reuse='1h'") == []


@pytest.mark.long
def test_the_date_counts_if_pandas_or_numpy_reads_it_for_the_call(desk):
    source = """
        import numpy, pandas

        def parse(text): return pandas.to_datetime(text).year

        def fixed(): return parse("2000-01-01"), pandas.Timestamp("2000-01-01").year
        def parsed(): return parse("today")
        def now(): return pandas.Timestamp.now().year
        def of_numpy(): return str(numpy.datetime64("today"))

        CALLS = [fixed, parsed, now, of_numpy]
    """
    runs = Runs(desk, source)
    runs.compute()
    assert runs.compute() == ["parsed", "now", "of_numpy"]


@pytest.mark.long
@pytest.mark.parametrize("tools", ["debugger", "coverage", "both"])
def test_the_date_is_noticed_beside_a_debugger_and_a_coverage_tool(desk, tools):
    source = f"""
        import io, pdb, sys
        from datetime import date

        def under_tools(function):
            lines, monitoring = [], sys.monitoring
            if {tools != "debugger"}:  # As coverage.py does, this switches each event off after its first report.
                monitoring.use_tool_id(monitoring.COVERAGE_ID, "coverage")
                for event in monitoring.events.LINE, monitoring.events.PY_START:
                    monitoring.register_callback(
                        monitoring.COVERAGE_ID, event, lambda code, _: lines.append(code) or monitoring.DISABLE
                    )
                monitoring.set_events(monitoring.COVERAGE_ID, monitoring.events.LINE | monitoring.events.PY_START)
            if {tools != "coverage"}:
                commands, printed = io.StringIO("step\\np 6 * 7\\ncontinue\\n"), io.StringIO()
                debugger = pdb.Pdb(stdin=commands, stdout=printed, readrc=False, nosigint=True, backend="monitoring")
                value = debugger.runcall(function)
                assert "42" in printed.getvalue()
            else:
                value = function()
            assert (function.__code__ in lines) == {tools != "debugger"}
            monitoring.free_tool_id(monitoring.COVERAGE_ID)
            return value

        def plain(): return under_tools(lambda: abs(-1))
        def dated(): return under_tools(lambda: date.today().year)

        CALLS = [plain, dated]
    """
    runs = Runs(desk, source)
    runs.compute()
    assert runs.compute() == ["dated"]


HIDDEN_READS = """
    import multiprocessing, sqlite3, subprocess

    def in_sql():
        database = sqlite3.connect(":memory:")
        database.execute("attach 'sales.db' as sales")
        return database.execute("select sum(sold) from sales.sales").fetchone()[0]

    def in_script():
        return int(subprocess.check_output(["sh", "model.sh", "harbour"]))

    def forked():
        (child := multiprocessing.get_context("fork").Process(target=int)).start()
        return child.join()

    def plain():
        return multiprocessing.get_context("spawn").Lock().acquire()  # This starts the resource tracker.

    CALLS = [in_sql, in_script, forked, plain]
"""


def test_a_call_with_a_subprocess_or_compiled_code_is_reused_only_with_declared_files(desk):
    def write_inputs(number):
        desk.write("harbour.dat", str(number))
        with closing(sqlite3.connect(desk.directory / "sales.db")) as database:
            database.executescript(f"drop table if exists sales; create table sales as select {number} as sold")

    desk.write("model.sh", 'cat "$1.dat"')
    write_inputs(1)
    runs = Runs(desk, HIDDEN_READS)
    runs.compute()
    notes = [line for line in runs.stderr.splitlines() if "a later run will compute" in line]
    assert [("use sqlite3," in note, "use a subprocess," in note) for note in notes] == [(True, False), (False, True)]
    assert all("files=[]" in note and "reuse=" not in note for note in notes)

    write_inputs(2)
    assert runs.compute("reuse='1h'") == ["in_sql", "in_script", "forked"]
    assert (runs.values["in_sql"], runs.values["in_script"]) == (2, 2)
    assert runs.compute("files=[]") == []


TASKS = """
    import subprocess
    from penstock import task

    def read(site):
        return int(subprocess.check_output(["sh", "-c", 'cat "$0.dat"', site]))

    @task(queue=QUEUE, reuse=True, files=["*.dat"])
    def declared(site): return read(site)

    @task(queue=QUEUE, reuse=True, files=[])
    def without_files(site): return read(site)

    @task(queue=QUEUE, reuse=True)
    def undeclared(site): return read(site)
"""
SUBMITTERS = {
    "pool": """
        import lab
        jobs = [task.enqueue("harbour") for task in (lab.declared, lab.without_files, lab.undeclared)]
        print(*(f"{job.offset}:{job.result(60)}" for job in jobs))
    """,
    "study": """
        import lab, penstock
        with penstock.Executor.local("study", max_workers=1) as executor:
            futures = [executor.submit(task, "harbour") for task in (lab.declared, lab.without_files, lab.undeclared)]
            print(*(f"{future.job_id.split('/')[1]}:{future.result()}" for future in futures))
    """,
}


@pytest.mark.long
@pytest.mark.parametrize("place", SUBMITTERS)
def test_a_task_declares_its_files(desk, place):
    desk.write("lab.py", TASKS)
    desk.write("harbour.dat", "1")
    if place == "pool":
        desk.pool("--tasks=lab", "--no-mpi")

    assert desk.python(SUBMITTERS[place]).stdout == "0:1 1:1 2:1\n"
    again = desk.python(SUBMITTERS[place])
    assert (again.stdout, "the calls use a subprocess" in again.stderr) == ("0:1 1:1 3:1\n", True)
    desk.write("harbour.dat", "2")
    assert desk.python(SUBMITTERS[place]).stdout == "4:2 1:1 5:2\n", "files=[] says that no hidden input changes"


@pytest.mark.long
def test_a_cached_file_the_time_zone_and_a_locale_that_is_set_are_inputs(desk):
    source = """
        import datetime, locale, pathlib

        def hour(): return datetime.datetime.fromtimestamp(0).hour
        def model(): return (pathlib.Path.home() / ".cache/weight").read_text()
        def localized(): return locale.setlocale(locale.LC_TIME, "")

        CALLS = [hour, model, localized]
    """
    runs = Runs(desk, source)
    desk.environment |= {"HOME": str(desk.directory / "home"), "TZ": "UTC", "LC_ALL": "C.UTF-8"}
    desk.write("home/.cache/weight", "2")
    runs.compute()

    desk.write("home/.cache/weight", "30")
    assert runs.compute(TZ="UTC0", LC_ALL="C", PYTHONUTF8="1") == ["model", "localized"]
    assert runs.values == {"hour": 0, "model": "30", "localized": "C"}
    assert runs.compute(TZ="JST-9") == ["hour", "model", "localized"]
    assert (runs.values["hour"], "changed: the time zone" in runs.stderr) == (9, True)


LIBRARIES = """
    import logging

    def with_tqdm():
        from tqdm.auto import tqdm
        return sum(tqdm(range(3)))

    def with_logging():
        logging.basicConfig(filename="progress.txt")
        logging.warning("started")

    def with_numpy():
        import numpy
        numpy.save("array.npy", numpy.linalg.inv(numpy.eye(2)))

    def with_pandas():
        import pandas
        table = pandas.read_csv("loads.csv")
        table.to_parquet("loads.parquet")
        return int(table["load"].sum())

    def with_scipy():
        import scipy.io, scipy.optimize
        scipy.io.savemat("root.mat", {"root": scipy.optimize.brentq(lambda x: x - 1, 0, 3)})

    def with_scikit_learn():
        from sklearn.cluster import KMeans
        return KMeans(2).fit([[0], [1], [9]]).inertia_

    def with_h5py():
        import h5py
        with h5py.File("field.h5", "w") as file:
            file["x"] = [1]

    def with_matplotlib():
        import matplotlib.pyplot as plot
        plot.title("$x^2$")
        plot.savefig("plot.png")
        plot.savefig("plot.pdf")

    def with_pydantic():
        import pydantic
        return pydantic.create_model("Point", x=(int, 0))(x="1").x

    def with_mpi():
        from mpi4py import MPI
        return MPI.COMM_WORLD.allreduce(1)

    def on_ranks():
        from mpi4py import MPI
        return MPI.COMM_WORLD.allreduce(1)

    CALLS = [value for name, value in [*globals().items()] if name.startswith("with_")]
"""


@pytest.mark.long
def test_the_usual_libraries_need_no_declaration(desk):
    for name in ("tqdm", "pandas", "pyarrow", "scipy", "sklearn", "matplotlib", "pydantic", "mpi4py"):
        if find_spec(name) is None:
            pytest.skip(f"{name} is not installed")
    source = LIBRARIES if find_spec("h5py") else LIBRARIES.replace("def with_h5py", "def without_h5py")
    on_ranks = """
    if __name__ == "__main__":
        import penstock
        with penstock.Executor.local("ranks", ranks=2) as executor:
            assert executor.submit(on_ranks).result() == 2
    """
    desk.write("loads.csv", "load\n1\n2\n")
    desk.environment["MPLCONFIGDIR"] = str(desk.directory / "matplotlib-cache")
    runs = Runs(desk, source + on_ranks)

    assert len(runs.compute()) >= 9
    assert "Penstock cannot check" not in runs.stderr
    assert runs.compute() == []
    assert "on_ranks: 1 reused" in runs.stderr


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("mpiexec.openmpi"), reason="Open MPI is not installed")
def test_the_daemon_that_open_mpi_starts_on_import_is_no_subprocess_of_a_task(desk):
    tasks = """
        from mpi4py import MPI
        from penstock import task

        @task(queue=QUEUE, reuse=True)
        def vendor(): return MPI.get_vendor()[0]
    """
    desk.write("lab.py", tasks)
    desk.environment["MPI4PY_LIBMPI"] = "libmpi.so.40"
    desk.pool("--tasks=lab", "--no-mpi")
    script = "import lab; job = lab.vendor.enqueue(); print(job.offset, job.result(60))"
    assert [desk.python(script).stdout for _ in range(2)] == ["0 Open MPI\n"] * 2
