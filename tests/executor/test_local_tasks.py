"""Tasks in `Executor.local`."""

from functools import partial

import cloudpickle
import pytest
from kit.calling import plain_calling

from penstock import InvalidArgument, task
from penstock.compute.calls.functions import function_tasks
from penstock.compute.tasks.current_job import Running
from penstock.compute.tasks.job_metadata import JobMetadata
from penstock.compute.tasks.result_error import ResultError
from penstock.protocol.headers import AS_TASK, PICKLED
from penstock.protocol.values import pack, unpack

STUDY = """
    import random, sys, penstock

    @penstock.task(reuse=True, version=sys.argv[1])
    def versioned(x):
        return random.random()

    @penstock.task(reuse=False)
    def fresh(x):
        return random.random()

    @penstock.task
    def usual(x):
        return random.random()

    with penstock.Executor.local("study", max_workers=1) as executor:
        print(*(executor.submit(each, 1).result(60) for each in (versioned, fresh, usual)))
"""


def call_batch_task(function, *args, **kwargs):
    """Call the function of a batch task as a worker of a private pool does."""
    calling, headers = plain_calling(), {AS_TASK: True}
    body = pack({"call": cloudpickle.dumps((function, args, kwargs))})
    with Running(calling.origin, (JobMetadata("calls", 0, 1, headers, 0, 0.0),)):
        return unpack(calling.call(function_tasks("calls", ["*"])[PICKLED], body, headers))


def test_a_batch_task_gets_one_job_or_the_list_of_a_direct_call():
    call = partial(call_batch_task, lambda jobs: [job["answer"] for job in jobs if job])
    assert (call(answer=2), call([{"answer": 2}])) == (2, [2])
    with pytest.raises(KeyError, match="mine"):
        call(answer=KeyError("mine"))
    with pytest.raises(ResultError, match="0 results for 1 jobs"):
        call()


@pytest.mark.long
@pytest.mark.slow
def test_a_study_follows_the_reuse_and_the_version_of_each_task(desk):
    first, second, third = (desk.python(STUDY.replace("sys.argv[1]", repr(each))).stdout.split() for each in "112")
    assert [a == b for a, b in zip(first, second, strict=True)] == [True, False, True]
    assert [a == b for a, b in zip(first, third, strict=True)] == [False, False, True]


@pytest.mark.long
@pytest.mark.slow
def test_a_call_runs_with_a_warning_if_the_machine_lacks_what_it_needs(desk):
    done = desk.python("""
        import fractions, penstock

        @penstock.task(cores=99_999, gpus=999, memory="100TiB")
        def double(x: int):
            return 2 * x

        with penstock.Executor.local(max_workers=1) as executor:
            third = fractions.Fraction(1, 3)
            assert [*executor.map(double, [1, third], timeout=60)] == [double(1), double(third)]
    """)
    for words in ("needs cores=99999", "needs gpus=999", "needs memory='100TiB'"):
        assert done.stderr.count(words) == 1, done.stderr


@pytest.mark.slow
def test_a_task_of_a_module_sees_locks_caches_and_what_the_script_or_the_initializer_has_set(desk):
    desk.write(
        "lab.py",
        """
        import functools, threading, penstock

        LOCK, MODEL, FACTOR, TABLE = threading.Lock(), None, 1, {}

        def load():
            global MODEL
            MODEL = FACTOR and "loaded"
            TABLE["filled"] = True

        @penstock.task
        def locked(x):
            with LOCK:
                return x

        @penstock.task
        @functools.cache
        def cached(x):
            return x

        @penstock.task
        def predict(x):
            return MODEL, FACTOR, TABLE

        @penstock.task
        def scale(x):
            return FACTOR * x
    """,
    )
    desk.python("""
        import functools, lab, penstock

        lab.FACTOR, tasks = 5, [lab.locked, lab.cached, lab.predict, lab.scale]
        tasks += [*map(functools.partial, tasks), lambda x, predict=lab.predict: predict(x)]
        with penstock.Executor.local(max_workers=1, initializer=lambda: lab.load()) as executor:
            found = [executor.submit(each, 2).result(60) for each in tasks]
        lab.load()
        assert found == [each(2) for each in tasks], found
    """)


def test_a_batch_task_takes_a_list_of_jobs_in_every_form_of_the_direct_call():
    sizes = task(batch=True, name="sizes")(lambda jobs, scale=1: [scale * len(job) for job in jobs])
    function, prepare = sizes._local_call(sizes)
    jobs = [{"a": 1, "b": 2}, {}]
    for args, kwargs in (prepare([jobs], {}), prepare([(*jobs,)], {}), prepare([], {"jobs": jobs})):
        assert call_batch_task(function, *args, **kwargs) == sizes(jobs)
    for args, kwargs in (
        prepare([jobs, 3], {}),
        prepare([jobs], {"scale": 3}),
        prepare([], {"scale": 3, "jobs": jobs}),
    ):
        assert call_batch_task(function, *args, **kwargs) == sizes(jobs, 3)
    with pytest.raises(InvalidArgument, match="pass a list of jobs"):
        sizes._local_call(partial(sizes, scale=3))[1]([], {"a": 1})


@pytest.mark.long
@pytest.mark.slow
def test_a_task_with_a_lock_among_its_globals_gets_the_values_of_the_script(desk):
    desk.write(
        "lab.py",
        """
        import threading, penstock

        LOCK, FACTOR = threading.Lock(), 1

        @penstock.task
        def locked(x):
            with LOCK:
                return FACTOR * x

        @penstock.task
        def scale(x):
            return FACTOR * x
    """,
    )
    done = desk.python("""
        import lab, penstock

        lab.FACTOR = 5
        with penstock.Executor.local(max_workers=1) as executor:
            print([executor.submit(each, 2).result(60) for each in (lab.locked, lab.locked, lab.scale)])
    """)
    assert (done.stdout, done.stderr) == ("[10, 10, 10]\n", "")
