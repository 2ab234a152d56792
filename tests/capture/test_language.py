"""Types, proxies and crashes behave as they do with `ProcessPoolExecutor`."""

import pytest

pytestmark = pytest.mark.slow

STOPPING = """
    import os, sys, time
    from concurrent.futures import CancelledError
    from concurrent.futures.process import BrokenProcessPool
    from pathlib import Path

    def wait_until(condition):
        deadline = time.monotonic() + 60
        while not condition():
            assert time.monotonic() < deadline
            time.sleep(0.01)

    def work():
        Path("pid.new").write_text(str(os.getpid()))
        os.rename("pid.new", "pid")
        time.sleep(100)

    def has_exited(pid):
        try:
            os.kill(pid, 0)
        except ProcessLookupError:
            return True

    if __name__ == "__main__":
        with Pool() as pool:
            future = pool.submit(work)
            wait_until(Path("pid").exists)
            getattr(pool, sys.argv[1])()
            try:
                future.result(timeout=60)
            except (BrokenProcessPool, CancelledError):
                print("the call has no result")
            try:
                pool.submit(abs, 1)
            except RuntimeError:
                print("new calls are refused")
        wait_until(lambda: has_exited(int(Path("pid").read_text())))
"""


@pytest.mark.long
def test_new_types_and_generic_classes(same):
    same("""
        from dataclasses import dataclass
        from typing import Generic, NewType, TypeVar

        Kelvin = NewType("Kelvin", float)
        T = TypeVar("T")

        @dataclass
        class Reading(Generic[T]):
            value: T
            limit: Kelvin = Kelvin(300.0)

        def work(x: int) -> Reading[Kelvin]:
            return Reading[Kelvin](Kelvin(x + 273.15))
    """)


@pytest.mark.long
def test_enums_named_tuples_and_exceptions_of_the_script(same):
    same("""
        import enum
        from typing import NamedTuple

        class Phase(enum.Enum):
            SOLID = 0
            LIQUID = 1

        class Sample(NamedTuple):
            phase: Phase

        class Diverged(Exception):
            pass

        def work(x):
            if x > 1:
                raise Diverged(x)
            return Sample(Phase(x))

        if __name__ == "__main__":
            with Pool() as pool:
                sample, error = pool.submit(work, 1).result(), pool.submit(work, 2).exception()
            print(sample, type(sample) is Sample, sample.phase is Phase.LIQUID, type(error) is Diverged, error.args)
    """)


@pytest.mark.long
def test_single_dispatch_in_the_script(same):
    same("""
        from functools import singledispatch, singledispatchmethod

        class Cell:
            @singledispatchmethod
            def grow(self, amount):
                return "unknown"

            @grow.register
            def _(self, amount: int):
                return amount + 1

        @singledispatch
        def describe(value):
            return "something"

        @describe.register
        def _(value: int):
            return "integer"

        @describe.register(Cell)
        def _(value):
            return value.grow(1), value.grow("a"), describe(1)

        if __name__ == "__main__":
            with Pool() as pool:
                print(list(pool.map(describe, [1, "a", Cell()])))
    """)


@pytest.mark.long
def test_the_script_registers_a_type_with_a_function_of_a_module(same):
    formats = """
        from functools import singledispatch

        @singledispatch
        def show(value): return "unknown"
    """
    script = """
        from formats import show

        @show.register
        def _(value: int):
            return f"{value:03}"

        def work(x):
            return show(x), show("a")
    """
    same(script, {"formats.py": formats})


@pytest.mark.long
def test_proxies_of_a_manager_as_arguments(same):
    same("""
        import multiprocessing

        def work(x, progress, totals, lock):
            progress.put(x)
            with lock:
                totals["sum"] += x

        if __name__ == "__main__":
            with multiprocessing.Manager() as manager, Pool(max_workers=2) as pool:
                progress, totals, lock = manager.Queue(), manager.dict(sum=0), manager.Lock()
                for future in [pool.submit(work, x, progress, totals, lock) for x in range(4)]:
                    future.result()
                print(sorted(progress.get(timeout=60) for _ in range(4)), dict(totals))
    """)


@pytest.mark.long
def test_a_proxy_of_a_manager_as_an_argument_of_the_initializer(same):
    same("""
        import multiprocessing

        def start(shared):
            global FOUND
            FOUND = shared

        def work(x):
            FOUND.append(x * x)

        if __name__ == "__main__":
            with multiprocessing.Manager() as manager:
                found = manager.list()
                with Pool(initializer=start, initargs=[found]) as pool:
                    list(pool.map(work, range(3)))
                print(sorted(found))
    """)


@pytest.mark.long
def test_a_crash_is_a_broken_process_pool(same):
    same("""
        import os
        from concurrent.futures.process import BrokenProcessPool

        if __name__ == "__main__":
            with Pool() as pool:
                try:
                    pool.submit(os._exit, 3).result()
                except BrokenProcessPool:
                    print("broken")
    """)


@pytest.mark.long
def test_a_crash_is_also_a_failed_job_but_an_exception_is_no_crash(same):
    script = """
        import os, signal
        from concurrent.futures.process import BrokenProcessPool

        def crash():
            os.kill(os.getpid(), signal.SIGKILL)

        with Pool() as pool:
            for error in pool.submit(int, "x").exception(), pool.submit(crash).exception():
                print(isinstance(error, penstock.JobFailed), isinstance(error, BrokenProcessPool))
    """
    assert same.run("local", script).stdout == "False False\nTrue True\n"


@pytest.mark.long
def test_a_result_that_exits_when_it_is_unpickled_fails_its_future(same):
    same("""
        import sys

        class Leaving:
            def __reduce__(self):
                return sys.exit, (1,)

        def work():
            return Leaving()

        if __name__ == "__main__":
            with Pool() as pool:
                print(pool.submit(work).exception(timeout=60) is not None)
    """)


@pytest.mark.long
@pytest.mark.parametrize("method", ["terminate_workers", "kill_workers"])
def test_the_workers_are_stopped_in_the_middle_of_a_call(same, method):
    same(STOPPING, arguments=[method])


@pytest.mark.long
def test_a_crash_can_be_pickled_and_an_exception_of_the_same_name_is_no_crash(same):
    script = """
        import os, pickle, threading
        from concurrent.futures.process import BrokenProcessPool

        class WorkerDied(Exception):
            pass

        def fail():
            raise WorkerDied(threading.Lock())

        with Pool() as pool:
            for future in pool.submit(os._exit, 3), pool.submit(fail):
                error = pickle.loads(pickle.dumps(future.exception()))
                print(error.code, str(error) == str(future.exception()), isinstance(error, BrokenProcessPool))
    """
    assert same.run("local", script).stdout == "JobFailed True True\nJobFailed True False\n"


@pytest.mark.long
def test_an_exception_that_exits_when_it_is_unpickled_fails_its_future(same):
    same("""
        import sys

        class Leaving(Exception):
            def __reduce__(self):
                return sys.exit, (1,)

        def work():
            raise Leaving()

        if __name__ == "__main__":
            with Pool() as pool:
                print(isinstance(pool.submit(work).exception(timeout=60), Exception))
    """)


@pytest.mark.long
def test_a_study_is_taken_over_unless_its_executor_is_inside_its_block(same):
    script = """
        import time

        def work(x):
            time.sleep(0.1)
            return x

        first = Pool()
        futures = [first.submit(work, 1)]
        futures.append(Pool().submit(work, 2))
        with Pool() as pool:
            print([future.result(timeout=0) for future in futures])
            try:
                first.submit(work, 3)
            except RuntimeError as error:
                print("taken over" in str(error))
            try:
                Pool()
            except penstock.AlreadyExists as error:
                print("`with` block" in str(error), pool.submit(work, 3).result())
    """
    assert same.run("study", script).stdout == "[1, 2]\nTrue\nTrue 3\n"


@pytest.mark.long
def test_kill_workers_stops_a_call_that_ignores_signals(same):
    ignoring = "import signal; signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals()); Path("
    script = STOPPING.replace('Path("pid.new', ignoring + '"pid.new').replace(
        "(BrokenProcessPool, CancelledError)", "BrokenProcessPool"
    )
    assert (
        same.run("study", script, arguments=["kill_workers"]).stdout
        == "the call has no result\nnew calls are refused\n"
    )
