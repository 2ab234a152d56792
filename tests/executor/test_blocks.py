"""`map` with `chunksize` sends blocks of calls, and each call behaves as if it were a job of its own."""

import pytest
from upgrade.old_release import LAST, unpack_release

pytestmark = pytest.mark.slow

SAME = """
from concurrent.futures import ProcessPoolExecutor
from fractions import Fraction
import penstock

def grow(items, number):
    items.append(number)
    return items

def inverse(number):
    return 1 / number

SHARED = []

def shared_result(number):
    SHARED[:] = [number]
    return SHARED

def counted_up():
    items = []
    for number in range(9):
        items.append(number)
        yield items

def until_error(results):
    found = []
    try:
        found.extend(results)
    except ZeroDivisionError as error:
        found.append(repr(error))
    return found

def answers(executor, size):
    yield [*executor.map(pow, range(1000), [2] * 999, chunksize=size)]
    yield [*executor.map(abs, [], chunksize=size)]
    yield [*executor.map(grow, [[]] * 7, range(7), chunksize=size)]
    yield [*executor.map(shared_result, range(7), chunksize=size)]
    yield [*executor.map(inverse, [Fraction(1, 3), True, 2**70, 1j], chunksize=size)]
    yield [len(each) for each in executor.map(bytes, [5, 3_000_000, 0], chunksize=size)]
    yield until_error(executor.map(inverse, [4, 2, 1, 5, 0, 8], chunksize=size))

if __name__ == "__main__":
    with ProcessPoolExecutor(2) as executor:
        expected = [*answers(executor, 1)]
    with penstock.Executor.local(max_workers=2) as executor:
        for size in (3, 500):
            assert [*answers(executor, size)] == expected
        assert [*executor.map(len, counted_up(), chunksize=4)] == [*range(1, 10)]
        assert [*executor.map(abs, iter(range(50)), chunksize=4, buffersize=8)] == [*range(50)]
        assert sorted(executor.map(abs, range(50), chunksize=7, unordered=True)) == [*range(50)]
"""


@pytest.mark.long
def test_blocks_give_the_results_of_single_calls(desk):
    desk.python(SAME)


@pytest.mark.long
def test_each_call_of_a_block_has_its_own_seed_steps_and_state_and_survives_a_crash(desk):
    desk.python("""
        import os, penstock
        from concurrent.futures.process import BrokenProcessPool

        def seed(_):
            return penstock.current_job().seed

        def stepped(number):
            job = penstock.current_job()
            before = job.saved
            job.save(number)
            return before, job.step("only", lambda: number)

        def crash(number):
            with open("runs", "a") as file:
                file.write(str(number))
            return os._exit(1) if number == 3 else number

        with penstock.Executor.local(max_workers=2) as executor:
            assert len({*executor.map(seed, range(40), chunksize=10)}) == 40
            assert [*executor.map(stepped, range(8), chunksize=4)] == [(None, number) for number in range(8)]
            results = executor.map(crash, range(6), chunksize=6)
            assert [next(results) for _ in range(3)] == [0, 1, 2]
            try:
                next(results)
            except BrokenProcessPool:
                pass
            else:
                raise AssertionError("the crash was not reported")
        assert open("runs").read().count("0") == 2
    """)


@pytest.mark.long
def test_a_study_reuses_single_calls_whatever_the_chunksize(desk):
    desk.python("""
        import penstock

        def noted(number):
            with open("runs", "a") as file:
                file.write("x")
            return number

        for count, size in ((10, 4), (12, 5)):
            with penstock.Executor.local("study", max_workers=1) as executor:
                assert [*executor.map(noted, range(count), chunksize=size)] == [*range(count)]
        assert len(open("runs").read()) == 12
    """)


@pytest.mark.long_except("None")
@pytest.mark.parametrize("release", [None, LAST])
def test_a_block_is_one_job(desk, release):
    old = {"program": tuple(unpack_release(desk.directory / "old", release).program)} if release else {}
    desk.pool("--allow=*", "--no-mpi", **old)
    desk.python("""
        import penstock
        for pickled in (False, True):
            with penstock.Executor(queue=QUEUE, pickled=pickled) as executor:
                assert [*executor.map(divmod, range(30), [7] * 30, chunksize=10)] == [divmod(n, 7) for n in range(30)]
    """)
    assert desk.client.describe(desk.queue).next == 6
