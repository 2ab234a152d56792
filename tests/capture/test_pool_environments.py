"""On a shared broker, a result is reused while a pool has the variables, libraries and settings of its call."""

import os
import socket

import pytest
from kit.waiting import wait_until

from penstock.capture.inputs.checks import InputCheck, Viewpoint
from penstock.capture.inputs.record import (
    IN_PATH,
    LIBRARY,
    READ,
    UNKNOWN,
    VARIABLE,
    VERSION,
    WARNED,
    WRITTEN,
    Record,
)
from penstock.capture.inputs.shared_pools import unpack_pools
from penstock.sources.ambient import read_ambient
from penstock.sources.pool_environment import digest_libraries, digest_library, digest_pool

DIGESTS = "utc", "utf-8", "small"
POOL = (*DIGESTS, digest_library("lab", b"1.0"))
OTHER_VARIABLES = "utc", "utf-8", "large", POOL[3]
OTHER_ZONE = "berlin", *POOL[1:]
MODEL = VARIABLE, "MODEL", (None, b"digest")
LAB = LIBRARY, "lab", (None, b"1.0")
READS_MODEL = "the environment of the pool, from which the calls read MODEL"
NO_POOL = "no running pool reports its environment"


def judge(inputs, pools, sent=(), **fields):
    """Return what has changed for a record, and why it cannot be checked."""
    record = Record(tuple(inputs), "", socket.gethostname(), "", False, version=VERSION, pool=DIGESTS)
    record = record._replace(**{"ambient": read_ambient(), **fields})
    check = InputCheck(Viewpoint(directory="/project", sent=sent), pytest.fail, {}, unpack_pools(pools))
    (verdict,) = check.check_records([record.pack()])
    return verdict.changed, verdict.unchecked


@pytest.mark.parametrize(
    ("inputs", "pools", "changed"),
    [
        ([MODEL, LAB], [POOL], ""),
        ([MODEL], [OTHER_VARIABLES], READS_MODEL),
        ([LAB, (VARIABLE, WARNED + "x", (None, b"missing"))], [OTHER_VARIABLES], ""),
        ([(VARIABLE, IN_PATH + "solve", (None, b"file"))], [OTHER_VARIABLES], READS_MODEL.replace("MODEL", "PATH")),
        ([(VARIABLE, "MODEL", UNKNOWN)], [POOL], "the environment variable MODEL"),
        ([LAB], [(*DIGESTS, digest_library("lab", b"2.0"))], "the library lab"),
        ([LAB], [(*DIGESTS, f"{digest_library('other', b'2.0')} {POOL[3]}")], ""),
        ([], [OTHER_ZONE], "the time zone of the pool"),
        ([], [("utc", "ascii", "small", "")], "the default encoding of the pool"),
        ([MODEL], [OTHER_VARIABLES, POOL], ""),
        ([MODEL], [OTHER_VARIABLES, OTHER_ZONE], READS_MODEL),
    ],
)
def test_one_pool_must_have_all_that_a_call_has_used(inputs, pools, changed):
    assert judge(inputs, pools, ambient=("a zone that the program lacks", "utf-8")) == (changed, "")


def test_the_variables_that_the_program_sends_are_not_those_of_the_pool():
    assert judge([MODEL], [OTHER_VARIABLES], sent=["MODEL"]) == ("", "")
    assert judge([MODEL], [], sent=["MODEL"]) == ("", "")
    assert judge([], [OTHER_ZONE], sent=["TZ"]) == ("", "")


def test_without_a_pool_the_program_stands_in_except_for_variables():
    assert judge([], []) == ("", "")
    assert judge([(VARIABLE, "MODEL", (None, b"missing"))], []) == (
        "",
        f"the calls read the variable MODEL, and {NO_POOL}",
    )
    assert judge([LAB], [])[1].startswith(f"{NO_POOL}, and this program differs from the calls in the library lab")
    assert judge([], [], ambient=("another zone", "utf-8"))[1].startswith(f"{NO_POOL}, and this program differs")


def test_a_variable_that_no_digest_covers_makes_the_call_run_again():
    assert "an earlier release" in judge([MODEL], [POOL], pool=())[1]
    assert judge([LAB], [POOL], pool=()) == ("", "")
    assert "differs for each start" in judge([(VARIABLE, "INVOCATION_ID", (None, b"digest"))], [POOL])[1]


@pytest.mark.parametrize("kind", [READ, WRITTEN])
def test_a_file_of_another_host_is_not_called_changed(tmp_path, kind):
    path = tmp_path / "model.bin"
    inputs = [(kind, str(path), (None, b"digest"))]
    assert judge(inputs, [POOL], host="n1") == ("", f"this program cannot see {path}, which the calls have used on n1")
    assert judge(inputs, [POOL]) == (str(path), "")
    path.write_text("other")
    assert judge(inputs, [POOL], host="n1") == (str(path), "")


def test_the_digests_ignore_the_session_and_include_the_variables_for_workers(monkeypatch):
    first = digest_pool({})
    monkeypatch.setenv("INVOCATION_ID", "2")
    monkeypatch.setenv("SLURM_JOB_ID", "2")
    assert digest_pool({}) == first
    assert digest_pool({"MODEL": "large"}).variables != first.variables
    assert digest_pool({"TZ": "JST-9"}).time_zone != first.time_zone
    assert digest_pool({"LC_ALL": "de_DE"}).encoding != first.encoding


def test_a_running_pool_notices_a_new_library(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    digest = digest_library("lab", b"2.0 None")
    assert digest not in digest_libraries()
    (tmp_path / "lab-2.0.dist-info").mkdir()
    os.utime(tmp_path, (1, 1))  # The clock of a file system may be too coarse to show the change.
    assert digest in digest_libraries()


TASKS = """
    import os, time, penstock

    def read_model():
        return os.environ.get("MODEL", "none"), time.time_ns()

    @penstock.task(queue=QUEUE, reuse=True)
    def model():
        return read_model()

    @penstock.task(queue=QUEUE, reuse=True)
    def zone():
        return time.tzname[0], time.time_ns()
"""
ASK = """
    import lab, penstock
    print(*lab.model.enqueue().result(60))
    print(*lab.zone.enqueue().result(60))
    for options in ({}, {"pickled": True}, {"env": ["MODEL"]}):
        with penstock.Executor(queue=QUEUE, reuse=True, **options) as executor:
            print(*executor.submit(lab.read_model).result(60))
"""


def restart_and_ask(desk, **variables):
    """Replace the pool with one that has these variables, and return the answers for a program in another zone."""
    for pool in desk.pools:
        pool.terminate()
        pool.wait(60)
    original = desk.environment
    desk.environment = original | {"TZ": "UTC0"} | variables
    desk.pool("--tasks=lab", "--allow=*", "--no-mpi")
    desk.environment = original
    return desk.python(ASK, TZ="CET-1", MODEL="mine").stdout.splitlines()


def describe(answers, earlier_answers):
    return ["reused" if answer in earlier_answers else answer.split()[0] for answer in answers]


@pytest.mark.long
@pytest.mark.slow
def test_a_restarted_pool_serves_the_results_that_its_environment_would_give(desk):
    desk.write("lab.py", TASKS)
    first = restart_and_ask(desk)
    assert describe(first, []) == ["none", "UTC", "none", "none", "mine"]
    second = restart_and_ask(desk, MODEL="small")
    assert describe(second, first) == ["small", "reused", "small", "small", "reused"]
    assert restart_and_ask(desk, MODEL="small") == second


@pytest.mark.long
def test_a_pool_with_another_value_or_zone_computes_again(desk):
    desk.write("lab.py", TASKS)
    first = restart_and_ask(desk, MODEL="small")
    second = restart_and_ask(desk, MODEL="large")
    assert describe(second, first) == ["large", "reused", "large", "large", "reused"]
    assert describe(restart_and_ask(desk, MODEL="large", TZ="JST-9"), second)[1] == "JST"


@pytest.mark.long
def test_a_result_that_continues_from_another_environment_is_not_reused(desk):
    tasks = """
        import os, time, penstock

        @penstock.task(queue=QUEUE, reuse=True)
        def model():
            job = penstock.current_job()
            name = job.step("name", lambda: os.environ["MODEL"])
            if name == "small" and job.attempt == 1:
                open("started", "w").close()
                time.sleep(60)
            return name
    """
    desk.write("lab.py", tasks)
    ask = "import lab; print(lab.model.enqueue().result(60))"
    desk.environment["MODEL"] = "small"
    desk.pool("--tasks=lab", "--no-mpi", "--grace=0s")
    desk.python("import lab; lab.model.enqueue()")
    wait_until((desk.directory / "started").exists, "the first attempt")
    desk.pools[0].terminate()
    desk.pools[0].wait(60)

    desk.environment["MODEL"] = "large"
    desk.pool("--tasks=lab", "--no-mpi")
    assert desk.client.job(f"{desk.queue}/0").result(60) == "small"
    assert desk.python(ask).stdout == "large\n"


@pytest.mark.slow
def test_a_module_that_only_the_function_imports_is_unchecked_if_the_pool_has_loaded_it(desk):
    tasks = """
        import os, penstock
        if "PENSTOCK_POOL_DIGESTS" in os.environ:
            import prices

        @penstock.task(queue=QUEUE, reuse=True)
        def preloaded():
            from prices import PRICE
            return PRICE, os.urandom(8).hex()

        @penstock.task(queue=QUEUE, reuse=True)
        def late():
            from rates import RATE
            return RATE, os.urandom(8).hex()
    """
    desk.write("lab.py", tasks)
    desk.write("prices.py", "PRICE = int(open('number').read())")
    desk.write("rates.py", "RATE = int(open('number').read())")
    desk.write("number", "2")
    desk.pool("--tasks=lab", "--no-mpi")

    script = """
        import lab
        for task in lab.preloaded, lab.late:
            print(task.enqueue().result(60) == task.enqueue().result(60))
    """
    done = desk.python(script)
    assert done.stdout.split() == ["False", "True"]
    assert "the calls use the values that the pool has loaded for the module prices" in done.stderr
