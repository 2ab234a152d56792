"""What Penstock cannot repeat is said aloud, and what Python itself looks at is recorded."""

import re

import pytest
from kit.same_answer import Comparison, run_python

pytestmark = pytest.mark.slow


@pytest.mark.long
def test_a_statement_that_workers_do_not_repeat_is_named_until_the_initializer_has_it(tmp_path):
    script = """
        import calendar, mimetypes, time, json, sys
        mimetypes.init()

        def start():
            mimetypes.init()

        def main():
            time.sleep(0)
            calendar.setfirstweekday(6)
            with Pool(INITIALIZER) as pool:
                print(pool.submit(abs, 1).result())

        main()
    """
    setter = "calendar.setfirstweekday in line 11"
    for initializer, named in ("", ["mimetypes.init in line 4", setter]), ("initializer=start", [setter]):
        printed = Comparison(tmp_path).run("local", script.replace("INITIALIZER", initializer)).stderr
        assert re.findall(r"call of (.*): .*initializer=", printed) == named


@pytest.mark.long
def test_the_ways_in_which_python_looks_are_recorded(study):
    script = """
        import glob, os
        from dataclasses import dataclass

        @dataclass
        class Found:
            value: object

        def work(i):
            return Found([
                lambda: sum(it.stat().st_size for it in os.scandir("a") if isinstance(it, os.DirEntry)),
                lambda: os.access("tool", os.X_OK),
                lambda: os.environb.get(b"GAIN"),
                lambda: glob.glob("b/"),
                lambda: sorted(glob.glob("*", dir_fd=os.open("c", os.O_RDONLY))),
                lambda: 0,
            ][i]())

        with Pool() as pool:
            print(list(pool.map(work, range(6))))
    """
    study.start(script, {"a/1": "x", "tool": "", "c/1": ""}, calls=6)
    for name in "a/1", "b/1", "c/2":
        study.write(name, "xx")
    for copy in study.ours, study.control:
        (copy / "tool").chmod(0o755)
    study.environment["GAIN"] = "2"
    study.check(computed=5)


@pytest.mark.long
@pytest.mark.parametrize("size", [3, 300_000])
def test_calls_that_write_through_a_global_map_run_again(study, size):
    study.create(f"""
        import numpy
        out = numpy.memmap("out.bin", float, "w+", shape={size})

        def work(i):
            out[i] = i + 1

        with Pool() as pool:
            list(pool.map(work, range(3)))
        print(out.sum())
    """)
    study.check(computed=3)
    study.check(computed=3)


@pytest.mark.long
def test_a_checkpoint_survives_a_path_that_its_call_creates_later(tmp_path):
    script = """
        import os

        def work():
            job = penstock.current_job()
            if os.path.exists("begun"):
                return job.saved
            job.save(900)
            job.step("begin", lambda: (open("begun", "w").close(), 1 / 0))

        with Pool() as pool:
            print((future := pool.submit(work)).exception() or future.result())
    """
    assert [Comparison(tmp_path).run("study", script).stdout for _ in range(2)] == ["division by zero\n", "900\n"]


@pytest.mark.long
def test_workers_and_ranks_get_the_options_of_the_interpreter(desk):
    script = """
        import sys, penstock

        def flags():
            return sys.flags.optimize, sys.flags.utf8_mode, sys.warnoptions

        with penstock.Executor.local(max_workers=2) as executor:
            print(flags() == executor.submit(flags).result() == executor.options(ranks=2).submit(flags).result())
    """
    done = run_python(["-OO", "-Xutf8", "-Werror", desk.write("run.py", script)], desk.directory, desk.environment)
    assert (done.stdout, done.stderr) == ("True\n", "")


def test_a_caught_ctrl_c_stops_the_running_calls_at_shutdown(tmp_path):
    script = """
        import os, signal, time

        def work(group):
            os.killpg(group, signal.SIGINT)
            time.sleep(600)

        signal.signal(signal.SIGINT, signal.default_int_handler)
        pool = Pool()
        try:
            pool.submit(work, os.getpgrp()).result()
        except KeyboardInterrupt:
            print("caught")
        pool.shutdown(cancel_futures=True)
    """
    assert Comparison(tmp_path).run("local", script).stdout == "caught\n"


@pytest.mark.long
def test_what_cannot_travel_gets_the_remedy(desk):
    desk.python("""
        import multiprocessing, sqlite3, penstock, pytest

        for shared in multiprocessing.Lock(), multiprocessing.Value("i"), multiprocessing.Queue():
            with pytest.raises(Exception, match="multiprocessing.Manager"):
                with penstock.Executor.local(max_workers=1, initializer=id, initargs=[shared]) as executor:
                    executor.submit(abs, 1).result()
        db = sqlite3.connect("")
        with penstock.Executor.local(max_workers=1) as executor, pytest.raises(Exception, match="db into a module"):
            executor.submit(lambda: db).result()
    """)


@pytest.mark.long
def test_a_matrix_that_scipy_reads_in_compiled_code_is_an_input(study):
    study.options = "files=[]"
    matrix = "%%MatrixMarket matrix array real general\n1 1\n{}\n".format
    study.start("import scipy.io\ndef work(i): return scipy.io.mmread('m.mtx').item()\n", {"m.mtx": matrix(1)})
    study.write("m.mtx", matrix(2))
    study.check(computed=3)
