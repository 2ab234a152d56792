"""An executor runs the program's own code, as `ProcessPoolExecutor` does."""

import os
import signal
import subprocess
import sys
import tempfile
from importlib.util import find_spec
from pathlib import Path

import psutil
import pytest
from kit.waiting import wait_until
from upgrade.old_release import LAST, unpack_release

from penstock.broker.offline.export import read_all
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import stop
from penstock.client.connection.operations import ask
from penstock.client.jobs.functions import VERSIONED_CALL
from penstock.client.large import parts
from penstock.protocol.headers import CALL
from penstock.protocol.large_values import read_header_ids

pytestmark = pytest.mark.slow

RATES = """
import penstock, model
with penstock.Executor(queue=QUEUE) as executor:
    print(set(executor.map(model.rate, [1] * 8)), set(penstock.connect().map(model.rate, [1], queue=QUEUE)))
"""


@pytest.mark.long
def test_each_program_runs_its_own_version_of_a_module(desk):
    desk.write("model.py", "def rate(x): return 2 * x")
    desk.write("second/model.py", "def rate(x):\n    import lazy\n    return lazy.RATE * x")
    desk.write("second/lazy.py", "RATE = 1000")
    desk.pool("--allow=*", "--ranks=2")
    assert desk.python(RATES).stdout == "{2} {2}\n"
    assert desk.python(RATES, "second/study.py").stdout == "{1000} {1000}\n"
    desk.write("model.py", "def rate(x): return 30 * x")
    done = desk.python(RATES)
    assert (done.stdout, done.stderr) == ("{30} {30}\n", "")


@pytest.mark.long
def test_a_pool_for_named_modules_runs_its_own_files_and_gets_no_source(desk):
    desk.write("model.py", "def rate(x): return 2 * x\nclass Fit: pass\ndef fit(): return Fit()")
    desk.pool("--allow=model")
    desk.write("model.py", "def rate(x): return 2 * x  # private\nclass Fit: pass\ndef fit(): return Fit()")
    done = desk.python("""
        import os, penstock, model
        os.environ["DATA_SET"] = "validation"
        with penstock.Executor(queue=QUEUE, max_failures=5) as executor:
            print(set(executor.map(model.rate, [1] * 8)))
            future = executor.submit(model.fit)
            assert "pickled_results=True" in str(future.exception(60))
            assert penstock.connect().job(future.job_id).describe().failures == 1
    """)
    assert done.stdout == "{2}\n"
    assert "another version" not in done.stderr
    assert done.stderr.count("Executor(env=['DATA_SET'])") == 1
    bundle = bytearray()
    for id in read_header_ids(desk.client._run(ask("job_info", queue=desk.queue, offset=0))["headers"]):
        desk.client._run(parts.read(desk.queue, 0, id, None, bundle.extend))
    assert b"model" in bundle
    assert b"private" not in bundle


STATE = """
import dataclasses, functools, importlib, logging, multiprocessing, os, pathlib, sys, warnings
import penstock, helper

MODEL, SIGMA, MISSING, SEEN = None, 1, object(), []

@dataclasses.dataclass
class Point:
    x: int
    def scaled(self): return SIGMA * self.x

def load(factor):
    global MODEL
    MODEL = factor
    os.environ["LOADED"] = "yes"
    print("loading")

@functools.cache
def weights():
    SEEN.append("weights")
    return 5

def predict(x, default=MISSING):
    assert default is MISSING
    return Point(MODEL * SIGMA * weights() * x), len(SEEN), os.environ["LOADED"], os.environ["DATA_SET"]

def double(x): return 2 * x

def nested():
    with multiprocessing.get_context("fork").Pool(1) as pool:
        return pool.map(double, [1, 2]), pathlib.Path("data.txt").read_text(), helper.rate()

def talk():
    print("to stdout")
    logging.getLogger("fit").info("logged")
    warnings.warn("careful")
    raise KeyError("lost")

logging.basicConfig(level=logging.INFO)
os.environ["DATA_SET"] = "validation"
with EXECUTOR as executor:
    assert list(executor.map(predict, range(3))) == [(Point(15 * x), 1, "yes", "validation") for x in range(3)]
    SIGMA = 2
    point, *rest = executor.submit(predict, 1, MISSING).result()
    assert (point.scaled(), rest[0], Point.scaled.__globals__ is globals()) == (60, 1, True)
    pathlib.Path("helper.py").write_text("def rate(): return 'edited'")
    assert executor.submit(nested).result() == ([2, 4], "numbers", 1)
    importlib.reload(helper)
    assert executor.submit(helper.rate).result() == "edited"
    error = executor.submit(talk).exception()
    assert isinstance(error, KeyError) and 'raise KeyError("lost")' in error.__cause__.traceback
"""


@pytest.mark.long
@pytest.mark.parametrize(
    "executor",
    [
        "penstock.Executor.local(max_workers=1, initializer=load, initargs=(3,))",
        "penstock.Executor(queue=QUEUE, pickled_results=True, initializer=load, initargs=(3,), env=['DATA_SET'])",
    ],
    ids=["local", "shared"],
)
def test_globals_caches_the_initializer_and_output_work_as_in_a_process_pool(desk, executor):
    desk.write("project/helper.py", "def rate(): return 1")
    desk.write("project/data.txt", "numbers")
    if "local" not in executor:
        desk.pool("--allow=*")
    done = desk.python(STATE.replace("EXECUTOR", executor), "project/study.py")
    assert done.stdout == "loading\nloading\nto stdout\n"  # the reload makes another bundle
    assert done.stderr.splitlines()[0] == ("INFO:fit:logged" if "local" in executor else "logged")
    assert "UserWarning: careful" in done.stderr


FORKED = """
import multiprocessing, sys, threading, numpy, penstock

PARAMETERS = {"k": 1}
CONFIG = {"parameters": PARAMETERS}
ROWS = []
TABLE = {"rows": ROWS}
LIMIT, LOCK = 3, threading.Lock()

def start(): CONFIG["parameters"]["k"] = 7
def read(): return PARAMETERS["k"], eval("LIMIT + 1"), sys.argv
def add(): ROWS.append(1)
def count(): return len(TABLE["rows"])
def fill(place): OUT[place] = place + 1
def square(x): return x * x
def locked():
    with LOCK: pass
def spawn():
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        return pool.map_async(square, [1, 2]).get(60)

if __name__ == "__main__":
    OUT = numpy.memmap("out", float, "w+", shape=3)
    with penstock.Executor.local(max_workers=1, initializer=start) as executor:
        assert executor.submit(read).result() == (7, 4, sys.argv)
        assert [executor.submit(each).result() for each in (add, count, add, count)] == [None, 1, None, 2]
        before = executor.submit(numpy.sum, OUT)
        OUT[0] = 9
        list(executor.map(fill, range(3)))
        assert (before.result(), numpy.fromfile("out").tolist()) == (0, [1, 2, 3])
        assert executor.submit(spawn).result() == [1, 4]
        try:
            executor.submit(locked)
        except penstock.InvalidArgument as error:
            print(error)
"""


@pytest.mark.long
def test_globals_stay_connected_to_each_other_and_to_their_files(desk):
    assert "locked uses the global LOCK" in desk.python(FORKED).stdout


@pytest.mark.long
def test_each_call_sees_the_globals_and_helpers_as_they_were_when_it_was_submitted(desk):
    done = desk.python("""
        import gc, weakref, penstock
        RATE = 1
        def helper(x=0): return RATE + x
        def call(): return helper()
        class Argument: pass
        with penstock.Executor.local(max_workers=1) as executor:
            gc.disable()
            argument = Argument()
            executor.submit(id, argument)
            reference = weakref.ref(argument)
            del argument
            calls = [executor.submit(call), executor.submit(call)]
            RATE = 2
            calls.append(executor.submit(call))
            helper.__defaults__ = (10,)
            calls.append(executor.submit(call))
            def helper(): return sum(RATE)
            RATE = [3]
            calls.append(executor.submit(call))
            RATE.append(4)
            calls.append(executor.submit(call))
        print([each.result() for each in calls], reference())
    """)
    assert done.stdout == "[1, 1, 2, 12, 3, 7] None\n"


@pytest.mark.long
def test_an_imported_function_is_pickled_again_once_its_name_has_another_meaning(desk):
    desk.write("rates.py", "def rate(): return 1\ndef other(): return 2")
    done = desk.python("""
        import penstock, rates
        with penstock.Executor.local(max_workers=1) as executor:
            first = rates.rate
            calls = [executor.submit(each) for each in (first, first, rates.other, first)]
            rates.rate = lambda: 3
            first.__code__ = (lambda: 4).__code__
            calls += [executor.submit(first), executor.submit(rates.rate), executor.submit(abs, -5)]
        print([each.result() for each in calls])
    """)
    assert done.stdout == "[1, 1, 2, 1, 4, 3, 5]\n"


@pytest.mark.long
def test_programs_share_a_process_until_a_file_changes_that_it_has_read(desk):
    desk.write("data.py", "import os\nVALUE = open('value.txt').read()\ndef value(): return VALUE, os.getpid()")
    desk.pool("--allow=*")
    seen = []
    for value in ("1", None, "22"):
        if value:
            desk.write("value.txt", value)
        code = "import penstock, data\nprint(*penstock.Executor(queue=QUEUE).submit(data.value).result(60))"
        seen.append(desk.python(code).stdout.split())
    assert (seen[0], seen[2][0]) == (seen[1], "22")


@pytest.mark.long
def test_a_failing_initializer_and_a_crash_fail_their_calls_only(desk):
    desk.write("project/fragile.py", "import os\nif os.environ.get('CRASH'): os._exit(3)\ndef one(): return 1")
    desk.client.create_queue(desk.queue, max_failures=1)
    desk.pool("--allow=*")
    desk.python(
        """
        import os, penstock, fragile
        from concurrent.futures.process import BrokenProcessPool
        with penstock.Executor(queue=QUEUE, initializer=lambda: 1 / 0) as executor:
            assert isinstance(executor.submit(fragile.one).exception(60), BrokenProcessPool)
        os.environ["CRASH"] = "1"
        with penstock.Executor(queue=QUEUE, env=["CRASH"]) as executor:
            errors = [executor.submit(fragile.one).exception(60) for _ in range(4)]
            assert all("exited with status 3" in str(error) for error in errors), errors
        with penstock.Executor(queue=QUEUE) as executor:
            assert executor.submit(fragile.one).result(60) == 1
    """,
        "project/study.py",
    )


@pytest.mark.long
def test_a_large_value_travels_once_may_exceed_max_message_and_is_deleted(desk):
    with PrivateDaemon('[storage]\nmax_message = "2MiB"') as daemon:
        desk.environment["PENSTOCK_ENDPOINT"] = daemon.endpoint
        desk.pool("--allow=*")
        desk.python(
            """
            import functools, os, numpy, penstock

            def written():
                return int(open(f"/proc/{os.environ['DAEMON']}/io").read().split("wchar:")[1].split()[0])

            def pick(table, place):
                value, table[place] = table[place], -1  # each call has its own copy
                return float(value)

            array = numpy.arange(625_000.0)
            lookup = {number: number / 1 for number in range(100_000)}
            array.tofile("numbers")
            before = written()
            with penstock.Executor(queue=QUEUE, pickled=True) as executor:
                assert list(executor.map(functools.partial(pick, array), [7] * 20)) == [7] * 20
                assert [executor.submit(pick, array, place).result() for place in range(20)] == [*range(20)]
                assert [executor.submit(pick, lookup, place).result() for place in range(20)] == [*range(20)]
                assert written() - before < 5 * array.nbytes, written() - before
                array[3] = 33
                assert executor.submit(pick, array, 3).result() == 33
                mapped = numpy.memmap("numbers", float, "r+")
                assert (executor.submit(pick, mapped[100::2], 1).result(), mapped[102]) == (102, 102)
        """,
            DAEMON=str(daemon.pid),
        )

        def is_deleted():
            return all(record.get("code") for record in read_all(daemon.data, 1 << 30) if "part" in record)

        wait_until(is_deleted, "only the code of the calls is left")
        stop(desk.pools.pop())


@pytest.mark.long
def test_dask_joblib_scikit_learn_and_numba_use_the_pool_well(desk):
    if not all(map(find_spec, ("dask", "sklearn", "numba"))):
        pytest.skip("`make check` installs these libraries")
    desk.environment = {name: value for name, value in desk.environment.items() if "THREADS" not in name}
    desk.pool("--allow=*", "--ranks=3")
    desk.python("""
        import os, pathlib, time
        cores = len(os.sched_getaffinity(0))
        os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
        import dask, joblib, numpy, penstock, penstock.adapters.joblib
        from sklearn.dummy import DummyClassifier
        from sklearn.model_selection import GridSearchCV

        def meet(number):
            pathlib.Path(f"here-{number}").touch()
            while len([*pathlib.Path().glob("here-*")]) < 3:  # all three calls run at once
                time.sleep(0.01)
            return number

        def threads():
            import numba
            return numba.config.NUMBA_NUM_THREADS

        def fill(out, place):
            out[place] = place + 1

        with penstock.Executor(queue=QUEUE, pickled_results=True, time_limit=60) as executor:
            assert dask.compute(*map(dask.delayed(meet), range(3)), scheduler=executor, chunksize=1) == (0, 1, 2)
            assert executor.submit(threads).result() == max(1, cores // 3)
        out = numpy.memmap("out", float, "w+", shape=4)
        x, y = numpy.ones((90_000, 100)), numpy.arange(90_000) % 2  # 72 MB
        with joblib.parallel_config(backend="penstock", queue=QUEUE):
            joblib.Parallel()(joblib.delayed(fill)(out, place) for place in range(4))
            search = GridSearchCV(DummyClassifier(), {"strategy": ["prior"]}, cv=2, n_jobs=-1).fit(x, y)
        assert (out.tolist(), search.best_score_) == ([1, 2, 3, 4], 0.5)
    """)


@pytest.mark.long
def test_a_call_with_bytecode_of_another_python_fails_once_and_names_both_versions(desk):
    desk.client.create_queue(desk.queue)
    desk.pool("--allow=*")
    done = desk.python("""
        import sys
        real = sys.implementation  # tests/release/test_versions.py has a real other Python
        class Tag(str):  # Penstock sees another Python, and the import system still finds its cached bytecode
            def __str__(self): return "cpython-39"
        real.cache_tag = Tag(real.cache_tag)
        import penstock
        with penstock.Executor(queue=QUEUE, pickled=True) as executor:
            assert executor.submit(abs, -1).result(60) == 1  # without bytecode
            print(executor.submit(lambda: 1).exception(60))
        for options in ({"bundle": True}, {"bundle": False, "pickled": True}):
            with penstock.Executor(queue=QUEUE, **options) as executor:
                print(executor.submit(lambda: 1).exception(60))
    """)
    ours = "{}.{}".format(*sys.version_info)
    assert done.stdout.count(f"pickled by Python 3.9, and its pool runs Python {ours}") == 3
    # The pool never takes a call that names its Python. Without a bundle, only the body names it.
    jobs = [job.describe() for job in desk.client.job_array(f"{desk.queue}/1-3")]
    assert [(job.status, job.failures) for job in jobs] == [("cancelled", 0), ("cancelled", 0), ("dead", 1)]


LEFT_ALONE = """
import os, subprocess, time, penstock

def stay():
    subprocess.Popen(["sleep", "600"], start_new_session=True)
    print("running", flush=True)
    time.sleep(600)

executor = penstock.Executor.local(max_workers=1)
executor.submit(stay).result()
"""


@pytest.mark.long
def test_a_local_executor_is_private_and_leaves_nothing_after_kill_9(desk):
    with tempfile.TemporaryDirectory(dir="/tmp") as scratch:
        environment = {**os.environ, "TMPDIR": scratch}
        command = [sys.executable, desk.write("study.py", LEFT_ALONE)]
        with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE) as program:
            assert program.stdout.readline() == b"running\n"
            (private,) = Path(scratch).iterdir()
            others = psutil.Process(program.pid).children(recursive=True)
            assert private.stat().st_mode & 0o777 == 0o700
            assert len(others) == 6  # One of them waits for Ctrl-C.
            assert not [each for process in others for each in process.net_connections("inet")]
            program.send_signal(signal.SIGKILL)
        wait_until(lambda: not os.listdir(scratch), "the directory to be deleted")
        wait_until(lambda: not [each for each in others if _lives(each)], "the processes to exit")


def _lives(process):
    try:
        return process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


BOTH_RELEASES = """
import penstock, model
client = penstock.connect()
assert model.square.submit(client, 3).result(60) == 9
assert model.square.submit_many(client, [{"x": 1}, {"x": 2}]).results(60) == [1, 4]
assert client.submit_command(["echo", "hi"], queue=QUEUE).result(60)["stdout"] == "hi\\n"
with penstock.Executor(queue=QUEUE) as executor:
    assert executor.submit(model.rate, 2).result(60) == 4
with penstock.Executor(queue=QUEUE, pickled_results=True) as executor:
    assert executor.submit(lambda: model.rate(3)).result(60) == 6

import functools, numpy
from model import SETTINGS
mapped = numpy.memmap("mapped.bin", "u1", "w+", shape=3)

@functools.cache
def read_steps():
    return SETTINGS["steps"]

def write():
    mapped[1] = read_steps()
    return SETTINGS is model.SETTINGS

for state in (False, True):
    mapped[1] = 0
    with penstock.Executor(queue=QUEUE, pickled=True, state=state) as executor:
        assert executor.submit(write).result(60) is True
    assert mapped[1] == 10
"""


@pytest.mark.long
@pytest.mark.parametrize("old", ["client", "pool", "daemon"])
def test_programs_work_if_one_side_is_of_the_last_release(desk, old):
    release = unpack_release(desk.directory / "release", LAST)
    desk.write(
        "model.py",
        "import penstock\nSETTINGS = dict(steps=10)\ndef rate(x): return 2 * x\n"
        "@penstock.task(queue=QUEUE)\ndef square(x): return x * x",
    )
    daemon = PrivateDaemon()
    daemon.program = release.program if old == "daemon" else daemon.program
    with daemon:
        desk.environment["PENSTOCK_ENDPOINT"] = daemon.endpoint
        program = {"program": tuple(release.program)} if old == "pool" else {}
        desk.pool("--tasks=model", "--allow=*", "--allow-commands", **program)
        desk.python(BOTH_RELEASES, **({"PYTHONPATH": str(release.path)} if old == "client" else {}))
        stop(desk.pools.pop())


def test_a_call_with_bytecode_names_its_python_before_any_pool_is_known(desk):
    desk.client.create_queue(desk.queue)
    desk.python("""
        import os, penstock
        executor = penstock.Executor(queue=QUEUE, pickled=True)
        print(executor.submit(lambda: 3).job_id, executor.submit(abs, -4).job_id, flush=True)
        os._exit(0)
    """)
    jobs = [desk.client.job(f"{desk.queue}/{offset}") for offset in range(2)]
    assert [job.describe().task for job in jobs] == [VERSIONED_CALL, CALL]
    desk.pool("--allow=*", "--no-mpi")
    assert [job.result(60) for job in jobs] == [3, 4]


@pytest.mark.long
def test_a_call_with_a_list_as_its_argument_sees_the_latest_state_of_a_module(desk):
    desk.write("settings.py", "RATE = 1\ndef scale(values): return RATE * sum(values)")
    done = desk.python("""
        import penstock, settings
        with penstock.Executor.local(max_workers=1) as executor:
            for settings.RATE in 2, 3:
                print(executor.submit(settings.scale, [1]).result())
    """)
    assert done.stdout.split() == ["2", "3"]


CHILD = """
import multiprocessing, penstock, model

def double(x):
    return 2 * x

def study():
    model.RATE = 5
    with penstock.Executor.local(max_workers=1) as executor:
        print(executor.submit(lambda: model.rate(1)).result(), executor.submit(model.rate, 2).result())
        try:
            executor.submit(double, 1)
        except penstock.InvalidArgument as error:
            print(error)

if __name__ == "__main__":
    child = multiprocessing.get_context("forkserver").Process(target=study)
    child.start()
    child.join()
"""


@pytest.mark.long
def test_a_child_of_multiprocessing_gets_the_right_result_or_a_refusal(desk):
    desk.write("model.py", "RATE = 3\ndef rate(x): return RATE * x")
    results, refusal = desk.python(CHILD).stdout.splitlines()
    assert results == "5 10"
    assert "this process is a child of multiprocessing: move it into a module" in refusal
