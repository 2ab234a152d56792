"""Executors carry large arguments and results as `ProcessPoolExecutor` does, and free their space."""

import subprocess
import sys

import pytest
from faults.disk import small_disk
from kit.waiting import wait_until

pytestmark = pytest.mark.slow

ARRAYS = """
import hashlib, os, sys
from concurrent.futures import ProcessPoolExecutor
import numpy as np, pandas as pd, penstock

def change(array):
    before = float(array.sum())
    array += 1
    return before, array

def echo(value):
    return value

def seen(value):
    if isinstance(value, np.ndarray):
        digest = hashlib.sha256(value.tobytes() if value.dtype != object else repr([*value]).encode()).hexdigest()
        return value.dtype.str, value.shape, value.flags.f_contiguous, value.flags.aligned, digest
    if isinstance(value, pd.DataFrame):
        return [seen(value[name].to_numpy()) for name in value]
    if isinstance(value, (list, tuple)):
        return type(value).__name__, [*map(seen, value)]
    return type(value).__name__, hashlib.sha256(repr(value).encode()).hexdigest()

def answers(executor):
    rng = np.random.default_rng(1)
    grid = rng.random((1100, 700))
    samples = [
        grid, np.asfortranarray(grid), grid[::2, 1::3], grid.astype("f4"), grid > 0.5,
        np.array([*"ab" * 20_000], object),
        np.zeros(300_000, "i1,f8"), rng.bytes(5_000_001), bytearray(rng.bytes(200_000)), "é" * 700_000,
        [grid, (grid[:9], rng.bytes(150_000))], pd.DataFrame({"x": grid.ravel(), "n": np.arange(grid.size)}),
    ]
    yield [*map(seen, executor.map(echo, samples))]
    # Every call changes the same input, and so does the program between two calls.
    for before, array in executor.map(change, [grid] * 6):
        array[0, 0] = 5
        yield before, seen(array)
    futures = []
    for at in range(4):
        grid[551, at + 3] = -1  # A sample of the array would miss this change.
        futures.append(executor.submit(np.sum, grid))
        futures[-1].result()
    yield [float(future.result()) for future in futures]

if __name__ == "__main__":
    with ProcessPoolExecutor(2) as executor:
        expected = [*answers(executor)]
    for _ in range(RUNS):
        with EXECUTOR as executor:
            assert [*answers(executor)] == expected
"""
EXECUTORS = {
    "temporary": "penstock.Executor.local(max_workers=2)",
    "study": "penstock.Executor.local('study', max_workers=2)",
    "shared": "penstock.Executor(queue=QUEUE, pickled_results=True)",
}


@pytest.mark.long
@pytest.mark.parametrize("kind", EXECUTORS)
def test_large_values_arrive_as_with_the_standard_executor(desk, kind):
    if kind == "shared":
        desk.pool("--allow=*", "--ranks=2", "--no-mpi")
    desk.python(ARRAYS.replace("EXECUTOR", EXECUTORS[kind]).replace("RUNS", "2" if kind == "study" else "1"))


@pytest.mark.long
def test_a_local_call_takes_and_returns_more_than_a_message_holds_and_its_result_outlives_the_executor(desk):
    (temporary := desk.directory / ("long-name-" * 12)).mkdir()
    desk.python(
        """
        import glob, os, numpy as np, penstock

        def double(array):
            return array * 2, glob.glob(os.environ["TMPDIR"] + "/**/values/*", recursive=True)

        with penstock.Executor.local(max_workers=1) as executor:
            future = executor.submit(double, np.arange(10_000_000))
        array, files = future.result()
        assert np.array_equal(array, np.arange(0, 20_000_000, 2)) and array.flags.writeable
        assert files, "the values were not kept in TMPDIR"
        """,
        TMPDIR=str(temporary),
    )
    assert [*temporary.iterdir()] == []


@pytest.mark.long
def test_streams_pass_through_a_small_disk_and_a_result_that_cannot_fit_fails(desk):
    with small_disk(desk.directory / "disk", 200 << 20) as disk:
        desk.python(
            """
            import gc, os, weakref, numpy as np, penstock

            def frame(number, size=2_000_000):
                with open("runs", "a") as file:
                    file.write("x")
                return np.full(size, number % 256, "u1")

            def checkpointed(number):
                penstock.current_job().save(np.ones(500_000))
                return number

            with penstock.Executor.local(max_workers=2) as executor:
                firsts = [int(array[0]) for array in executor.map(frame, range(200), buffersize=4)]
                assert firsts == [*range(200)] and len(open("runs").read()) == 200
                inputs = (np.full(3_000_000, number, "u1") for number in range(100))
                assert [*executor.map(np.max, inputs)] == [*range(100)]
                read = [weakref.ref(array) for array in executor.map(frame, range(150), unordered=True)]
                gc.collect()
                assert len(read) == 150 and not any(each() is not None for each in read)
                assert sum(executor.map(checkpointed, range(80), buffersize=2)) == sum(range(80))
                error = executor.submit(frame, 1, 250_000_000).exception()
                assert "space" in str(error) or "room" in str(error), repr(error)
                assert executor.submit(frame, 7).result()[-1] == 7
            """,
            TMPDIR=str(disk),
        )


STUDY = """
import random, sys, penstock
TABLE = random.Random(1).randbytes(3_000_000)

def rotate(places):
    with open("runs", "a") as file:
        file.write("x")
    return TABLE[places:] + TABLE[:places]

count = int(sys.argv[2])
with penstock.Executor.local(sys.argv[1], max_workers=1) as executor:
    assert [*executor.map(rotate, range(count))] == [TABLE[at:] + TABLE[:at] for at in range(count)]
"""


def run_study(desk, calls, directory="study", code=0):
    """Run the study's script, and return how many calls have run."""
    (runs := desk.directory / "runs").touch()
    earlier_count = len(runs.read_text())
    done = desk.run(sys.executable, desk.write("run.py", STUDY), directory, str(calls), code=code)
    assert ("is damaged (run the program again" in done.stderr) == bool(code)
    return len(runs.read_text()) - earlier_count


def large_files(directory):
    return [path for path in directory.rglob("values/*") if path.stat().st_size >= 3_000_000]


@pytest.mark.long
def test_a_study_stores_an_input_once_and_prune_frees_its_values(desk):
    assert [run_study(desk, calls) for calls in (1, 2, 3)] == [1, 1, 1]
    assert len(large_files(desk.directory / "study")) in (3, 4)  # The input may be gone, because no job needs it.
    prune = "study", "prune", "study", "--older-than", "1s"
    wait_until(lambda: desk.penstock(*prune) and not large_files(desk.directory / "study"), "prune deletes the files")


@pytest.mark.long
def test_a_study_never_returns_a_damaged_or_shortened_result(desk):
    run_study(desk, 1)
    for damage, codes in ((lambda data: data[:-1], [0]), (lambda data: data[:99] + b"wrong" + data[104:], [1, 0])):
        for path in large_files(desk.directory / "study"):
            path.write_bytes(damage(path.read_bytes()))
        (orphan := path.with_name("0" * 32)).write_bytes(b"A crash has left this file.")
        assert sum(run_study(desk, 1, code=code) for code in codes) == 1
        assert not orphan.exists()


@pytest.mark.long
def test_the_backup_of_a_study_has_its_values(desk):
    run_study(desk, 2)
    (data,) = {path.parents[1] for path in large_files(desk.directory / "study")}
    subprocess.run(["cp", "-a", "study", "copy"], cwd=desk.directory, check=True)
    restored = desk.directory / "copy" / data.relative_to(desk.directory / "study")
    subprocess.run(["rm", "-r", restored], check=True)
    desk.penstock("backup", str(restored), "--data", str(data))
    assert run_study(desk, 2, "copy") == 0


@pytest.mark.long
def test_an_exception_with_large_data_keeps_its_class_and_its_data(desk):
    desk.python("""
        import json, pickle, subprocess, numpy as np, penstock

        class Diverged(Exception):
            pass

        def fail(kind):
            if kind == "json":
                json.loads("[" + "1," * 50_000)
            if kind == "command":
                raise subprocess.CalledProcessError(1, "solve", b"x" * 3_000_000)
            raise (ValueError if kind == "built-in" else Diverged)("diverged", np.arange(40_000))

        def raised(call):
            try:
                call()
            except Exception as error:
                return type(error), repr([np.sum(it) if isinstance(it, np.ndarray) else it for it in error.args]), {
                    name: it for name, it in vars(error).items() if name[0] != "_"
                }

        with penstock.Executor.local(max_workers=1) as executor:
            for kind in ("json", "command", "built-in", "own"):
                expected = raised(lambda: fail(kind))
                assert raised(executor.submit(fail, kind).result) == expected, kind
                assert raised(lambda: [*executor.map(fail, [kind] * 2, chunksize=2)]) == expected, kind
    """)


def test_no_call_of_a_joblib_batch_sees_what_another_has_written_to_a_large_array(desk):
    desk.pool("--allow=*", "--no-mpi")
    desk.python("""
        import joblib, numpy as np, penstock.adapters.joblib

        def change(array):
            array[0] += 1
            return array[0]

        array = np.zeros(700_000)
        with joblib.parallel_config(backend="penstock", queue=QUEUE):
            assert joblib.Parallel(n_jobs=2, batch_size=4)(joblib.delayed(change)(array) for _ in range(8)) == [1] * 8
    """)
