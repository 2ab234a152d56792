"""A future is an argument of the next call, which gets the same value as in a program of plain calls."""

import pytest

pytestmark = pytest.mark.slow

PIPELINE = """
import collections, concurrent.futures, dataclasses, sys
import numpy as np, penstock

@dataclasses.dataclass
class Sample:
    values: np.ndarray

Pair = collections.namedtuple("Pair", "left right")

def prepare(size):
    return Sample(np.arange(size, dtype=float))

def passed_on(sample):
    return sample

def fit(sample, scale=1):
    sample.values *= scale
    return type(sample).__name__, float(sample.values.sum())

def shapes(*args, **kwargs):
    return repr((args, kwargs)), args[0][0] is args[0][1]

def pipeline(submit, with_options):
    clean = [submit(prepare, size) for size in (3, 20_000, 700_000)]
    fits = [with_options(fit, submit(passed_on, each), scale=submit(abs, -2)) for each in clean]
    again = [submit(fit, each) for each in clean]
    numbers = [submit(pow, n, 2) for n in range(40)]
    mixed = submit(shapes, [fits[0], fits[0]], (again[2], {"x": [Pair(fits[1], 5)]}), total=numbers[::-3], all=numbers)
    return [mixed, *fits, *again], clean[2]

def plain(function, *args, **kwargs):
    import copy
    return function(*copy.deepcopy(args), **copy.deepcopy(kwargs))

expected, large = pipeline(plain, plain)
for _ in range(RUNS):
    with EXECUTOR as executor:
        futures, inner = pipeline(executor.submit, executor.options(priority=3).submit)
        assert [future.result(100) for future in futures] == expected
        assert [*executor.map(len, futures[1:], chunksize=4)] == [2] * 6
        assert [*executor.map(len, iter(futures[1:]), chunksize=4)] == [2] * 6
        assert executor.submit(len, futures[0]).result(100) == 2
        for size in (3, 3_000, 300_000):  # A change to the program's copy of a result never reaches a later call.
            (numbers := executor.submit(list, range(size))).result(100).clear()
            assert executor.options(reuse=False).submit(len, numbers).result(100) == size
        (one := executor.submit(list)).result(100)
        assert not executor.submit(lambda a, b: a is b, one, executor.submit(list)).result(100)
        assert executor.submit(lambda a, b: a is b, *[futures[1:4]] * 2).result(100)
    assert np.array_equal(inner.result().values, large.values) and inner.exception() is None
"""
EXECUTORS = {
    "temporary": "penstock.Executor.local(max_workers=2)",
    "study": "penstock.Executor.local('study', max_workers=2)",
    "shared": "penstock.Executor(queue=QUEUE, pickled_results=True)",
}


@pytest.mark.long
@pytest.mark.parametrize("kind", EXECUTORS)
def test_a_pipeline_gives_the_results_of_plain_calls(desk, kind):
    if kind == "shared":
        desk.pool("--allow=*", "--ranks=2", "--no-mpi")
    desk.python(PIPELINE.replace("EXECUTOR", EXECUTORS[kind]).replace("RUNS", "2" if kind == "study" else "1"))


@pytest.mark.long
def test_the_last_call_raises_the_first_exception_and_misplaced_futures_are_refused(desk):
    desk.python("""
        import concurrent.futures, functools, os, time, traceback, penstock

        class Broken(Exception):
            pass

        def prepare():
            raise Broken("no input")

        def until(path):
            for _ in range(2000):
                os.path.exists(path) or time.sleep(0.05)

        def refusal(call):
            try:
                call()
            except penstock.InvalidArgument as error:
                return str(error)

        with penstock.Executor.local(max_workers=1) as executor, penstock.Executor.local(max_workers=1) as other:
            last = first = executor.submit(prepare)
            for _ in range(30):
                last = executor.submit(abs, last)
            for future in (last, executor.submit(abs, last.exception() and last)):
                text = "".join(traceback.format_exception(future.exception()))
                assert type(future.exception()) is Broken and "the stage prepare (job functions/0)" in text
                assert 'raise Broken("no input")' in text
            error = executor.options(after=last).submit(abs, 1).exception()
            assert type(error) is penstock.JobCancelled and "no input" in str(error.__cause__)

            running = executor.submit(until, "go")
            waiting = executor.submit(repr, running)
            child = executor.submit(repr, waiting)
            assert waiting.cancel()
            concurrent.futures.wait([child])
            assert child.cancelled()
            assert "another executor" in refusal(lambda: other.submit(repr, running))
            assert "must be an argument" in refusal(lambda: executor.submit(functools.partial(repr, running)))
            assert "2 pending" not in repr(other) and "pending" in repr(running)
            open("go", "w").close()
            assert other.submit(repr, running.result() or running).result() == "None"
            (numbers := executor.submit(list, range(3))).result().clear()
            assert other.submit(len, numbers).result() == 3
    """)


@pytest.mark.long
def test_intermediate_results_do_not_pass_through_the_program_and_do_not_stay_on_disk(desk):
    (temporary := desk.directory / "tmp").mkdir()
    desk.python(
        """
        import glob, os, time, numpy as np, penstock
        PROGRAM = os.getpid()

        def note():
            assert os.getpid() != PROGRAM, "the program has loaded an intermediate result"

        class Watched:
            def __reduce__(self):
                return note, ()

        def step(state, gate=None):
            for _ in range(2000 if gate else 0):
                os.path.exists(gate) or time.sleep(0.05)
            return state[0] + 1, Watched()

        def count_files(state):
            return float(state[0][0]), len(glob.glob(os.environ["TMPDIR"] + "/**/values/*", recursive=True))

        with penstock.Executor.local(max_workers=1) as executor:
            state = executor.submit(step, (np.zeros(1_200_000),), "go")
            for _ in range(40):
                state = executor.submit(step, state)
            last = executor.submit(count_files, state)
            open("go", "w").close()
            value, files = last.result()
        assert value == 41 and files < 20, files
        """,
        TMPDIR=str(temporary),
    )


@pytest.mark.long
def test_a_study_runs_only_the_stages_that_a_change_reaches(desk):
    script = """
        import pathlib, penstock

        def ran(name):
            with open("runs", "a") as file:
                file.write(name + " ")

        def loaded(number):
            ran("load")
            return number

        class Number(int):
            def __reduce__(self):
                return loaded, (int(self),)

        def prepare(path):
            ran("prepare")
            return Number(pathlib.Path(path).read_text())

        def fit(number):
            ran("fit")
            return 2 * number

        def combine(fits):
            ran("combine")
            return TOTAL(fits)

        with penstock.Executor.local("study", max_workers=1) as executor:
            clean = [executor.submit(prepare, path) for path in ("a", "b")]
            print(executor.submit(combine, [executor.submit(fit, each) for each in clean]).result())
    """

    def run(total):
        earlier = runs.read_text()
        value = int(desk.python(script.replace("TOTAL", total)).stdout)
        return value, sorted(runs.read_text().removeprefix(earlier).split())

    runs = desk.write("runs", "")
    desk.write("a", "1")
    desk.write("b", "20")
    assert run("sum")[0] == 42
    assert run("sum") == (42, [])
    assert run("max") == (40, ["combine"])
    desk.write("a", "300")
    value, runs = run("max")
    assert (value, [name for name in runs if name != "load"]) == (600, ["combine", "fit", "prepare"])


@pytest.mark.long
@pytest.mark.parametrize("home", ["script", "module"])
def test_the_version_of_a_parent_does_not_hide_an_edit_of_the_class_of_its_result(desk, home):
    def run(factor, comment):
        model = f"class Model:\n    def predict(self):\n        return {factor}\n"
        desk.write("model.py", model)
        return desk.python(
            (model if home == "script" else "from model import Model\n")
            + f"""
import penstock

def fit():
    print("fit", {comment!r}[:0], flush=True)
    return Model()

def predict(model):
    print("predict", flush=True)
    return model.predict()

with penstock.Executor.local("study", max_workers=1) as executor:
    pinned = executor.options(version="1")
    print(executor.submit(predict, pinned.submit(lambda it: it, pinned.submit(fit))).result())
"""
        ).stdout.split()

    assert [run(2, "a"), run(2, "b"), run(300, "b")] == [["fit", "predict", "2"], ["2"], ["predict", "300"]]


@pytest.mark.long
@pytest.mark.parametrize("lookup", ["Base.__subclasses__()[0]", "globals()['Model']"])
def test_a_versioned_parent_may_find_the_class_of_its_result_at_run_time(desk, lookup):
    def run(factor):
        return desk.python(f"""
            import penstock

            class Base: ...

            class Model(Base):
                def predict(self):
                    return {factor}

            def fit():
                return {lookup}()

            with penstock.Executor.local("study", max_workers=1) as executor:
                print(executor.submit(lambda it: it.predict(), executor.options(version="1").submit(fit)).result())
        """).stdout.strip()

    assert [run(2), run(2), run(300)] == ["2", "2", "300"]


@pytest.mark.long
def test_a_study_tells_one_future_given_twice_from_two_futures_with_equal_results(desk):
    desk.python("""
        import penstock

        def are_one(a, b):
            return a is b

        with penstock.Executor.local("study", max_workers=1) as study, penstock.Executor.local(max_workers=1) as other:
            for source in (study, other):
                (one := source.submit(list)).result()
                (two := source.submit(list)).result()
                assert [study.submit(are_one, one, each).result() for each in (one, two)] == [True, False]
    """)


@pytest.mark.long
def test_progress_counts_done_failed_and_reused_calls(desk):
    done = desk.python("""
        import penstock

        def inverse(x):
            return 1 / x

        with penstock.Executor.local("study", max_workers=1) as executor:
            [*executor.map(inverse, [1, 2])]
            results = executor.map(inverse, [1, 2, 4, 0, 5], progress=True)
        with penstock.Executor.local(max_workers=1) as executor:
            print(sum(executor.map(abs, range(1000), chunksize=100, buffersize=200, progress=True)))
    """)
    assert done.stdout == "499500\n"
    lines = [" ".join(line.split()) for line in done.stderr.splitlines()]
    assert any("5 of 5" in line and line.endswith("2 done 1 failed 2 reused") for line in lines), lines
    assert any(line.startswith("abs") and "1,000 of 1,000" in line for line in lines)
