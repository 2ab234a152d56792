"""Calls see the script's library settings, command line and environment, as they do with `ProcessPoolExecutor`."""

import pytest

pytestmark = pytest.mark.slow


@pytest.mark.long
def test_decimal_precision_and_rounding(same):
    same("""
        import decimal
        decimal.getcontext().prec = 6
        decimal.getcontext().rounding = decimal.ROUND_DOWN

        def work(x):
            return decimal.Decimal(x) / 3
    """)


@pytest.mark.long
def test_numpy_errors_and_printing(same):
    same("""
        import numpy as np
        np.seterr(divide="raise")
        np.set_printoptions(precision=2, suppress=True)

        def work(x):
            try:
                return str(np.array([1e-7, np.pi]) / x)
            except FloatingPointError:
                return "division by zero"
    """)


@pytest.mark.long
def test_pandas_options(same):
    same("""
        import pandas as pd
        pd.set_option("display.precision", 2)
        pd.options.display.max_rows = 4

        def work(x):
            return repr(pd.Series(range(8)) / (x + 7))
    """)


@pytest.mark.long
def test_mpmath_precision(same):
    same("""
        import mpmath
        from mpmath import mp
        mp.dps = 40

        def work(x):
            return str(mpmath.sqrt(x)), str(mp.pi * x)
    """)


@pytest.mark.long
def test_matplotlib_parameters(same):
    same("""
        import matplotlib
        from matplotlib.lines import Line2D
        matplotlib.use("svg")
        matplotlib.rcParams["lines.linewidth"] = 7

        def work(x):
            return Line2D([0], [x]).get_linewidth(), matplotlib.get_backend()
    """)


@pytest.mark.long
def test_warning_filters(same):
    same("""
        import warnings

        class NotConverged(UserWarning):
            pass

        warnings.simplefilter("error", RuntimeWarning)
        warnings.filterwarnings("ignore", message="slow")
        warnings.simplefilter("error", NotConverged)

        def work(x):
            try:
                warnings.warn("slow fit" if x == 0 else "bad fit", [UserWarning, RuntimeWarning, NotConverged][x])
            except Warning as error:
                return type(error).__name__
    """)


@pytest.mark.long
def test_limits_of_the_interpreter(same):
    same("""
        import sys
        sys.setrecursionlimit(20_000)
        sys.set_int_max_str_digits(0)

        def factorial(n):
            return n * factorial(n - 1) if n else 1

        def work(x):
            return len(str(factorial(3000 + x)))
    """)


@pytest.mark.long
def test_a_setting_of_the_initializer_overrides_the_script(same):
    same("""
        import decimal
        decimal.getcontext().prec = 6

        def start():
            decimal.getcontext().prec += 4

        def work(x):
            return decimal.Decimal(x) / 3

        if __name__ == "__main__":
            with Pool(initializer=start) as pool:
                print(list(pool.map(work, [1])), list(pool.map(work, [2])))
    """)


@pytest.mark.long
def test_a_call_reads_the_command_line(same):
    script = """
        import sys

        def work(x):
            return x * float(sys.argv[1]), sys.argv
    """
    same(script, arguments=["2.5", "two words"])


@pytest.mark.long
def test_a_module_parses_the_command_line_on_import(same):
    options = """
        import argparse
        parser = argparse.ArgumentParser()
        parser.add_argument("--sigma", type=float, required=True)
        ARGS = parser.parse_args()
        def work(x): return x * ARGS.sigma
    """
    same("from options import work\n", {"options.py": options}, ["--sigma", "0.5"])


@pytest.mark.long
def test_the_script_sets_a_variable_before_it_imports_a_module(same):
    script = """
        import os
        os.environ["LAB_UNITS"] = "metric"
        import units

        def work(x):
            return units.SYSTEM, os.getenv("LAB_UNITS")
    """
    same(script, {"units.py": "import os\nSYSTEM = os.environ.get('LAB_UNITS', 'imperial')"})


@pytest.mark.long
def test_a_variable_that_a_call_sets_reaches_subprocesses_and_later_calls(same):
    same("""
        import os, subprocess

        def work(x):
            before = os.environ.get("LAB_STEP")
            os.environ["LAB_STEP"] = str(x)
            return before, subprocess.check_output("echo $LAB_STEP", shell=True, text=True)

        if __name__ == "__main__":
            with Pool() as pool:
                print(list(pool.map(work, range(2))), pool.submit(os.getenv, "LAB_STEP").result())
    """)


def test_the_script_extends_the_import_path_and_changes_its_directory(same):
    script = """
        import os, sys
        HERE = os.path.dirname(os.path.abspath(__file__))
        sys.path.insert(0, os.path.join(HERE, "src"))
        os.chdir(os.path.join(HERE, "data"))
        import model
        model.K = 5

        def work(x):
            with open("offset.txt") as file:
                return model.K * x + int(file.read())
    """
    same(script, {"src/model.py": "K = 1", "data/offset.txt": "100"})
