"""A call is refused if the script has configured one of its libraries in a way that workers do not repeat."""

import re
import sys
import textwrap

import pytest
from kit.same_answer import run_python, write_files

pytestmark = pytest.mark.slow

WORK = "import calendar\ndef work(month): return len(calendar.monthcalendar(2030, month))\n"
CONFIGURED = WORK + "def prepare():\n    calendar.setfirstweekday(calendar.SUNDAY)\nprepare()\n"
REMEDY = "write `def configure(): calendar.setfirstweekday(calendar.SUNDAY)`, and pass initializer=configure to "

# Runs each text as a script, or each list of texts as a notebook, and prints what `check(function)` raises there.
CHECKER = """
import sys, types
from penstock import InvalidArgument
from penstock.capture.state.unrepeated import check_configuration

def check(function, **options):
    try:
        check_configuration([function], sends_state=True, may_refuse=True, recipient="the executor", **options)
        print("accepted")
    except InvalidArgument as error:
        print(error)

def run_all(programs):
    for cells in programs:
        main = sys.modules["__main__"] = types.ModuleType("__main__")
        main.check, main._ih = check, [""] * len(run_all.padding)
        run_all.padding += [""] * 10  # Caches expire when the number of cells changes.
        for cell in cells:
            main._ih.append(cell)
            exec(cell, vars(main))

run_all.padding = []
"""


def check_all(directory, programs):
    """Return the verdict for each program, which is a list of cells. All of them run in one process."""
    programs = [[*map(textwrap.dedent, cells)] for cells in programs]
    config = "import calendar\ndef setup(): calendar.setfirstweekday(6)"
    write_files(directory, {"checker.py": CHECKER, "config.py": config})
    (directory / "main.py").write_text(f"import checker\nchecker.run_all({programs!r})")
    return run_python(["main.py"], directory, {}).stdout.splitlines()


def test_submit_and_map_raise_before_anything_runs_and_the_remedy_works(same):
    refused = """
with Pool() as pool:
    for send in [lambda: pool.submit(work, 6), lambda: pool.map(work, [6]), lambda: pool.submit(abs, 1)] * 2:
        try:
            print(send().result())
        except penstock.InvalidArgument as error:
            print(error)
"""
    lines = same.run("local", CONFIGURED + refused).stdout.splitlines()
    assert lines == [lines[0], lines[0], "1"] * 2
    assert "uses calendar, but the workers do not repeat the call of calendar.setfirstweekday in line 5" in lines[0]

    definition, argument = re.search("write `(.*)`, and pass (.*) to the executor", lines[0]).groups()
    ending = f"if __name__ == '__main__':\n  with Pool({argument}) as pool: print(pool.submit(work, 6).result())"
    same(f"{CONFIGURED}{definition}\n{ending}")


def test_the_setters_that_workers_would_miss_are_refused(tmp_path):
    programs = {
        "calendar.setfirstweekday": [
            [CONFIGURED, "check(work)"],
            [WORK, "calendar.setfirstweekday(next(iter([6])))", "check(work)"],
            [WORK, "def main():\n calendar.setfirstweekday(6)\n check(work)", "main()"],
            [WORK, "def inner(): calendar.setfirstweekday(6)\ndef outer(): return inner()", "x = outer()\ncheck(work)"],
            [WORK, "US = True\nif US:\n calendar.setfirstweekday(6)\ncheck(work)"],
            [WORK, "done = False\nif not done:\n done = True\n calendar.setfirstweekday(6)\ncheck(work)"],
            [WORK, "for us in True, False:\n if us:\n  calendar.setfirstweekday(6)\ncheck(work)"],
            [WORK, "us = False\ndef f(us):\n if us:\n  calendar.setfirstweekday(6)\nf(True)\ncheck(work)"],
            ["def f():\n import calendar\n calendar.setfirstweekday(6)\nf()",
             "def work():\n import calendar\ncheck(work)"],
        ],
        "config.setup": [[WORK, "import config\nconfig.setup()\ncheck(work)"]],
        "register_dialect": [
            ["from csv import reader, register_dialect\ndef f(): register_dialect('x')\nf()", "check(lambda: reader)"]
        ],
    }  # fmt: skip
    verdicts = check_all(tmp_path, [cells for group in programs.values() for cells in group])
    named = [re.findall(r"the call of (\S+) in line", verdict) for verdict in verdicts]
    assert named == [[setter] for setter, group in programs.items() for _ in group]


@pytest.mark.long
def test_a_change_to_the_result_of_the_scripts_cached_function_is_refused_if_the_call_reads_it(tmp_path):
    cached = """
        import functools, types
        @functools.cache
        def settings(): return types.SimpleNamespace(rate=1, steps=1)
        def work(): return settings().rate
    """
    endings = {
        "settings().rate = 5\ncheck(work)": True,
        "def main():\n settings().rate += 1\n check(work)\nmain()": True,
        "settings().steps = 5\ncheck(work)": False,
        "settings().rate = 5\ncheck(abs)": False,
        "check(work)\nsettings().rate = 5": False,
        "FAST = False\nif FAST:\n settings().rate = 5\ncheck(work)": False,
        "def both():\n settings().rate = 5\n return work()\nboth()\ncheck(both)": False,
    }
    verdicts = check_all(tmp_path, [[cached, ending] for ending in endings])
    assert ["the change to settings().rate" in verdict for verdict in verdicts] == [*endings.values()]


def test_a_branch_is_judged_by_the_locals_that_were_bound_once(tmp_path):
    prelude = """
        import argparse, collections, dataclasses, sys
        def parse(*argv):
            parser = argparse.ArgumentParser()
            parser.add_argument("--sunday", action="store_true")
            return parser.parse_args(argv)
        def unrelated(sunday): pass
        Row = collections.namedtuple("Row", "sunday")
        Slots = dataclasses.make_dataclass("Slots", ["sunday"], slots=True)
        def report(*arguments):
            if sys._getframe(1).f_code.co_name != "main": print("the check has run the script's code")
            return False
        class Noisy:
            __bool__ = __getattr__ = report
            sunday = property(report)
    """

    def program(condition, before="pass", after="pass", call="main(False)"):
        main = f"def main(us):\n {before}\n if {condition}:\n  calendar.setfirstweekday(6)\n {after}\n check(work)"
        return [WORK, prelude, main, call]

    accepted = [
        program("args.sunday", before="args = parse()"),
        program("us"),
        program("not us", call="main(True)"),
        program("us is None", call="main(Noisy())"),
        program("us is not None and us", call="main(None)"),
        program("us == 'yes' or us in ('y', 'on')", call="main('no')"),
        program("us.sunday", call="main(Row(False))"),
        program("us.sunday.sunday", call="main(Slots(parse()))"),
    ]
    refused = [
        program("args.sunday", before="args = parse('--sunday')"),
        program("args.sunday", before="args = parse('--sunday')", after="args.sunday = False"),
        program("not us"),
        program("not us", after="us = True"),
        program("not us", after="from math import pi as us"),
        program("not us", after="def flip():\n  nonlocal us\n  us = True\n flip()"),
        program("us", call="main(Noisy())"),
        program("us.sunday", call="main(Noisy())"),
        program("us.sunday is None", call="main(Noisy())"),
        program("us.other is None", call="main(Noisy())"),
        program("us", after="if us: return", call="main(True)\nmain(False)"),
        program("us", after="if us: return", call="for flag in True, False:\n main(flag)"),
        program("us", after="if us: return", call="[main(flag) for flag in (True, False)]"),
        program("us", after="if us: return main(False)", call="main(True)"),
        [WORK, "def main():\n for us in 1, 0:\n  if us:\n   calendar.setfirstweekday(6)\n check(work)", "main()"],
    ]
    verdicts = [verdict.partition(",")[0] for verdict in check_all(tmp_path, accepted + refused)]
    assert verdicts == ["accepted"] * len(accepted) + ["the submitted function uses calendar"] * len(refused)


def test_a_setter_in_a_constructor_is_refused_once_it_has_run(tmp_path):
    classes = """
        class App:
            def __init__(self): calendar.setfirstweekday(6)
        class Heir(App): pass
        class Other(App):
            def __init__(self): pass
            def prepare(self): calendar.setfirstweekday(6)
    """
    statements = ["App()", "app = Heir()", "Other()", "App"]
    verdicts = check_all(tmp_path, [[WORK, classes, f"{statement}\ncheck(work)"] for statement in statements])
    assert [REMEDY.partition("(calendar")[0] in verdict for verdict in verdicts[:2]] == [True, True]
    assert verdicts[2:] == ["accepted", "accepted"]


@pytest.mark.long
def test_an_ambiguous_name_is_refused_if_it_may_change_results(tmp_path):
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages" / "signals.py").write_text("def connect(handler): pass")
    imports = "import sys; sys.path += ['site-packages']; import mimetypes, signals, matplotlib.font_manager as fonts"
    statements = ["mimetypes.types_map.update(a='b')", "fonts.fontManager.ttflist.extend([])", "signals.connect(print)"]
    ending = "prepare()\ncheck(lambda: (mimetypes, fonts, signals))"
    verdicts = check_all(tmp_path, [[imports, f"def prepare(): {statement}", ending] for statement in statements])
    assert [re.findall("configure..: (.*)`", verdict) for verdict in verdicts] == [[text] for text in statements]


def test_the_remedy_has_all_setters_that_the_call_needs(tmp_path):
    script = "import csv, mimetypes\ndef f(): csv.register_dialect('x'); mimetypes.add_type('a/b', '.c')\nf()"
    (verdict,) = check_all(tmp_path, [[CONFIGURED, script, "check(lambda: (work, csv))"]])
    assert "`def configure(): calendar.setfirstweekday(calendar.SUNDAY); csv.register_dialect('x')`" in verdict


def test_setters_that_have_not_run_or_that_do_not_matter_are_accepted(tmp_path):
    programs = [
        [WORK, "calendar.setfirstweekday(6)\ncheck(work)"],
        [WORK, "def unused(): calendar.setfirstweekday(6)\ncheck(work)"],
        [WORK, "def later(): calendar.setfirstweekday(6)\ncheck(work)\nlater()"],
        [WORK, "def main():\n check(work)\n calendar.setfirstweekday(6)\nmain()"],
        [WORK, "US = False\nif US:\n calendar.setfirstweekday(6)\ncheck(work)"],
        [WORK, "import sys\ndef f():\n if sys.platform == 'vms':\n  calendar.setfirstweekday(6)\nf()\ncheck(work)"],
        [CONFIGURED, "check(lambda: 1)"],
        [CONFIGURED, "check(lambda: (prepare(), work(6)))"],
    ]
    assert check_all(tmp_path, programs) == ["accepted"] * len(programs)


@pytest.mark.long
def test_ordinary_preparations_are_accepted(tmp_path):
    imports = """
        import argparse, atexit, decimal, gc, locale, logging, multiprocessing, os, random, socket, sys, warnings
        import matplotlib, matplotlib.pyplot as plt, numba, numpy as np, pandas as pd, sklearn, tqdm
        class Model:
            def set_rate(self, rate): self.rate = rate
        model, table, select, buffer = Model(), {}, [], np.zeros(2)
        def work():
            return (argparse, atexit, decimal, gc, locale, logging, multiprocessing, os, random, socket, sys, warnings,
                    matplotlib, plt, numba, np, pd, sklearn, tqdm, model, table, select)
    """
    statements = [
        "matplotlib.use('agg'); plt.style.use('ggplot'); plt.rcParams.update({'font.size': 8}); plt.set_cmap('gray')",
        "figure, axes = plt.subplots(); axes.set_title('a'); plt.gca().set_aspect(1); plt.setp(axes, xlabel='x')",
        "plt.connect('key_press_event', print); plt.set_loglevel('warning')",
        "tqdm.tqdm.set_lock(multiprocessing.RLock())",
        "pd.set_option('display.width', 50)",
        "np.random.seed(1); random.seed(1); np.set_printoptions(precision=2); np.seterr(all='warn')",
        "np.add(buffer, 1, out=buffer)",
        "logging.basicConfig(); logging.getLogger('a').setLevel(10); logging.disable(0)",
        "warnings.simplefilter('ignore')",
        "numba.set_num_threads(1)",
        "sklearn.set_config(assume_finite=True)",
        "locale.setlocale(locale.LC_ALL, 'C'); decimal.setcontext(decimal.Context(prec=5))",
        "multiprocessing.set_start_method('spawn', force=True)",
        "os.environ.setdefault('A', 'b'); sys.path.append('x'); sys.setrecursionlimit(2000); gc.enable()",
        "socket.setdefaulttimeout(5); atexit.register(int)",
        "model.set_rate(2); table.update(a=1); select.append(1)",
        "parser = argparse.ArgumentParser(); parser.add_argument('-a'); parser.set_defaults(a=1)",
    ]
    programs = [[imports, f"def prepare(): {statement}\nprepare()\ncheck(work)"] for statement in statements]
    assert dict(zip(statements, check_all(tmp_path, programs), strict=True)) == dict.fromkeys(statements, "accepted")


@pytest.mark.long
def test_an_active_context_is_refused_with_a_remedy_of_its_own(tmp_path):
    script = "import scipy.fft\nwith scipy.fft.set_backend('scipy'):\n check(lambda: scipy)\ncheck(lambda: scipy)"
    inside, after = check_all(tmp_path, [[script]])
    assert "write `with scipy.fft.set_backend('scipy'):` inside the submitted function" in inside
    assert after == "accepted"


@pytest.mark.long
def test_a_stored_result_does_not_answer_a_refused_call(same):
    ending = """
with Pool() as pool:
    try:
        print(pool.submit(work, 6).result())
    except penstock.InvalidArgument as error:
        print(error)
"""
    assert same.run("study", WORK + ending).stdout == "5\n"
    assert REMEDY in same.run("study", CONFIGURED + ending).stdout


@pytest.mark.long
def test_a_shared_pool_and_joblib_refuse_with_remedies_that_work(desk):
    desk.write("weeks.py", WORK)
    desk.pool("--allow", "*")
    script = """
        import calendar, joblib, penstock, penstock.adapters.joblib
        from weeks import work
        calendar.setfirstweekday(calendar.SUNDAY)
        def configure(): calendar.setfirstweekday(calendar.SUNDAY)

        def with_executor(**options):
            with penstock.Executor(queue=QUEUE, pickled=True, **options) as executor:
                return executor.submit(work, 6).result()

        def with_joblib(**options):
            with joblib.parallel_config(backend="penstock", queue=QUEUE, **options):
                return joblib.Parallel(2)([joblib.delayed(work)(6)])[0]

        for run in with_executor, with_joblib:
            try:
                run()
            except penstock.InvalidArgument as error:
                print(error.hint.partition(";")[0])
            print(run(initializer=configure) == run(state=True) == work(6))
    """
    done = desk.run(sys.executable, desk.write("script.py", script))
    assert done.stdout.splitlines() == [REMEDY + "the executor", "True", REMEDY + "joblib.parallel_config", "True"]


def test_a_call_by_name_is_refused_unless_its_modules_call_the_setter_on_import(tmp_path):
    setup = "def setup(): calendar.setfirstweekday(6)\n"
    accepted = [
        "calendar.setfirstweekday(6)",
        setup + "setup()",
        "import config\nconfig.setup()",
        "import weeks_0",
        "import penstock\n@penstock.around_worker\ndef hook():\n calendar.setfirstweekday(6)\n yield",
    ]
    refused = ["", setup, "import config", setup + "if __name__ == '__main__': setup()"]
    modules = {f"weeks_{index}": WORK + text for index, text in enumerate(accepted + refused)}
    write_files(tmp_path, {f"{name}.py": text for name, text in modules.items()})
    programs = [[CONFIGURED, f"import {name}\ncheck({name}.work, is_by_name=True)"] for name in modules]
    verdicts = [verdict.partition(",")[0] for verdict in check_all(tmp_path, programs)]
    assert verdicts == ["accepted"] * len(accepted) + ["the submitted function uses calendar"] * len(refused)


@pytest.mark.long
def test_the_remedies_for_a_call_by_name_work(desk):
    setter = "calendar.setfirstweekday(calendar.SUNDAY)"
    desk.write("weeks.py", WORK)
    desk.write("sundays.py", WORK + setter)
    desk.pool("--allow", "weeks", "--allow", "sundays")
    script = f"""
        import calendar, penstock, sundays, weeks
        {setter}
        for module, options in (weeks, {{}}), (sundays, {{}}), (weeks, {{"bundle": False}}):
            with penstock.Executor(queue=QUEUE, **options) as executor:
                try:
                    print(executor.submit(module.work, 6).result())
                except penstock.InvalidArgument as error:
                    print(error.hint)
    """
    hint, moved, unchecked = desk.run(sys.executable, desk.write("script.py", script)).stdout.splitlines()
    assert hint.startswith(f"move `{setter}` to the top of the function's module")
    assert hint.endswith("pass bundle=False")
    assert moved == "6"
    assert unchecked.isdigit()
