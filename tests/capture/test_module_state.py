"""Calls see what the script has changed in its own modules, as they do with `ProcessPoolExecutor`."""

import pytest

pytestmark = pytest.mark.slow


@pytest.mark.long
def test_a_seed_applies_to_an_imported_scipy_distribution(same):
    same("""
        import numpy as np
        from scipy.stats import norm

        def work(seed):
            np.random.seed(seed)
            return norm.rvs(size=2).tolist()
    """)


@pytest.mark.long
def test_a_seed_applies_to_imported_methods_of_the_global_generators(same):
    same("""
        import random
        import numpy as np
        from numpy.random import rand
        from random import gauss, shuffle

        def work(seed):
            random.seed(seed)
            np.random.seed(seed)
            cards = list(range(5))
            shuffle(cards)
            return cards, gauss(0, 1), rand()
    """)


@pytest.mark.long
def test_an_imported_generator_is_the_one_that_its_module_seeds(same):
    noise = """
        import random
        RNG = random.Random()
        def reseed(seed): RNG.seed(seed)
    """
    script = """
        from noise import RNG as rng, reseed

        def work(seed):
            reseed(seed)
            return rng.random()
    """
    same(script, {"noise.py": noise})


@pytest.mark.long
def test_an_imported_sentinel_keeps_its_identity(same):
    table = """
        MISSING = object()
        def lookup(key): return {1: "one"}.get(key, MISSING)
    """
    script = """
        from dataclasses import MISSING as NO_DEFAULT, field
        from table import MISSING, lookup

        def work(key):
            return lookup(key) is MISSING, field().default is NO_DEFAULT
    """
    same(script, {"table.py": table})


@pytest.mark.long
def test_a_call_changes_an_imported_dictionary_that_its_module_reads(same):
    model = """
        PARAMS = {"rate": 1}
        def growth(): return 10 * PARAMS["rate"]
    """
    script = """
        from model import PARAMS, growth

        def work(rate):
            PARAMS["rate"] = rate
            return growth()
    """
    same(script, {"model.py": model})


@pytest.mark.long
def test_the_script_changes_an_imported_dictionary(same):
    config = """
        SETTINGS = {"steps": 10, "debug": True}
        def describe(): return list(SETTINGS.items())
    """
    script = """
        from config import SETTINGS, describe
        SETTINGS["steps"] = 500
        del SETTINGS["debug"]

        def work(x):
            return x * SETTINGS["steps"], describe()
    """
    same(script, {"config.py": config})


@pytest.mark.long
def test_module_values_are_set_added_and_deleted(same):
    script = """
        import config
        config.K = 5
        config.LABEL = "run 7"
        del config.LIMIT

        def work(x):
            return config.K * x, config.LABEL, getattr(config, "LIMIT", None)
    """
    same(script, {"config.py": "K = 1\nLIMIT = 3"})


@pytest.mark.long
def test_a_function_of_a_package_reads_a_value_that_a_setter_has_changed(same):
    files = {
        "lab/__init__.py": "",
        "lab/units.py": """
            _scale = 1
            def use(scale):
                global _scale
                _scale = scale
        """,
        "lab/model.py": """
            def work(x):
                from . import units
                return x * units._scale
        """,
    }
    script = """
        from lab import units
        from lab.model import work
        units.use(1000)
    """
    same(script, files)


@pytest.mark.long
def test_nested_values_and_arrays_are_changed_in_place(same):
    config = """
        from types import SimpleNamespace
        import numpy as np
        RUN = SimpleNamespace(solver={"tolerances": [0.1]}, tags={"a"})
        GRID = np.zeros(3)
        def summary(i): return RUN.solver, sorted(RUN.tags), float(GRID[i])
    """
    script = """
        import config
        from config import summary as work
        config.RUN.solver["tolerances"].append(0.001)
        config.RUN.tags.add("b")
        config.GRID[1:] = 7
    """
    same(script, {"config.py": config})


@pytest.mark.long
def test_a_value_that_two_modules_share_stays_one_object(same):
    files = {
        "config.py": "PARAMS = {'a': 1, 'b': 0}",
        "model.py": """
            from config import PARAMS as P
            def total(params=P): return P["a"] + params["b"]
        """,
    }
    script = """
        import config, model
        config.PARAMS["a"] = 100

        def work(b):
            config.PARAMS["b"] = b
            return model.total(), model.P is config.PARAMS
    """
    same(script, files)


@pytest.mark.long
def test_rebinding_a_name_leaves_earlier_imports_of_it_alone(same):
    files = {"config.py": "K = 1\nSIZES = [1]", "model.py": "from config import K, SIZES"}
    script = """
        import config, model
        from config import SIZES
        config.K = 5
        config.SIZES = [2, 3]

        def work(x):
            return config.K, model.K, config.SIZES, model.SIZES, SIZES
    """
    same(script, files)


@pytest.mark.long
def test_a_module_that_is_imported_after_a_change_derives_its_values_from_the_change(same):
    files = {"config.py": "N = 2", "mesh.py": "import config\nPOINTS = list(range(config.N))"}
    script = """
        import config
        config.N = 4
        import mesh

        def work(x):
            return x + sum(mesh.POINTS)
    """
    same(script, files)


@pytest.mark.long
def test_a_module_that_only_the_call_imports_sees_the_change(same):
    files = {"config.py": "N = 2", "mesh.py": "import config\nPOINTS = list(range(config.N))"}
    script = """
        import config
        config.N = 4

        def work(x):
            import mesh
            return x + sum(mesh.POINTS)
    """
    same(script, files)


@pytest.mark.long
def test_values_that_are_equal_but_not_the_same_are_sent(same):
    script = """
        import config
        config.N, config.FLAG, config.ZERO, config.ORDER = 1.0, True, -0.0, {"b": 2, "a": 1}

        def work(x):
            return repr([config.N, config.FLAG, config.ZERO, config.ORDER])
    """
    same(script, {"config.py": "N, FLAG, ZERO, ORDER = 1, 1, 0.0, {'a': 1, 'b': 2}"})


@pytest.mark.long
def test_class_attributes_hold_for_subclasses_and_arguments(same):
    bodies = """
        class Body:
            gravity = 9.81
            forces = []
            def __init__(self, mass): self.mass = mass
            def weight(self): return self.mass * self.gravity + sum(self.forces)

        class Rover(Body):
            pass
    """
    script = """
        from bodies import Body, Rover
        Body.gravity = 3.71
        Body.forces.append(100)

        if __name__ == "__main__":
            with Pool() as pool:
                print(list(pool.map(Body.weight, [Body(1), Rover(2)])))
    """
    same(script, {"bodies.py": bodies})


@pytest.mark.long
def test_a_patched_function_is_used_by_its_module(same):
    model = """
        def drag(v): return v
        def lift(v): return v
        def force(v): return drag(v), lift(v)
    """
    script = """
        import math
        import model
        from model import force as work

        def quadratic(v):
            return 0.5 * v * v

        model.drag = quadratic
        model.lift = math.cos
    """
    same(script, {"model.py": model})


@pytest.mark.long
def test_a_function_is_wrapped_exactly_once(same):
    script = """
        import functools
        import model

        def doubled(function):
            @functools.wraps(function)
            def wrapper(x):
                return 2 * function(x)
            return wrapper

        model.energy = doubled(model.energy)
        model.power = functools.partial(model.power, exponent=3)

        def work(x):
            return model.energy(x), model.power(x)
    """
    same(script, {"model.py": "def energy(x): return x + 1\ndef power(x, exponent=2): return x**exponent"})


@pytest.mark.long
def test_methods_are_patched_and_added(same):
    solver = """
        class Solver:
            def step(self, x): return x + 1
            def run(self, x): return self.step(self.step(x))
    """
    script = """
        from solver import Solver
        original = Solver.step
        Solver.step = lambda self, x: 10 * original(self, x)
        Solver.name = property(lambda self: "patched")

        def work(x):
            return Solver().run(x), Solver().name
    """
    same(script, {"solver.py": solver})


@pytest.mark.long
def test_function_attributes_and_defaults_are_changed(same):
    model = """
        def damp(x, factor=1):
            return x * factor + damp.offset
        damp.offset = 0
    """
    script = """
        from model import damp as work
        work.offset = 100
        work.__defaults__ = (3,)
    """
    same(script, {"model.py": model})


REGISTRY = """
    KERNELS = {}
    ORDER = []

    def register(function):
        KERNELS[function.__name__] = function
        ORDER.append(function.__name__)
        return function

    def apply_all(x):
        return [(name, KERNELS[name](x)) for name in ORDER]
"""


@pytest.mark.long
def test_plugins_register_once_on_import_and_in_the_script(same):
    plugin = """
        from registry import register

        @register
        def square(x): return x * x
    """
    script = """
        import plugin
        from registry import apply_all as work, register

        @register
        def cube(x):
            return x**3
    """
    same(script, {"registry.py": REGISTRY, "plugin.py": plugin})


@pytest.mark.long
def test_a_plugin_is_found_as_a_subclass(same):
    files = {
        "base.py": """
            class Model: pass
            def work(x): return [each().predict(x) for each in Model.__subclasses__()]
        """,
        "linear.py": """
            from base import Model
            class Linear(Model):
                def predict(self, x): return 2 * x
        """,
    }
    same("import linear\nfrom base import work\n", files)


@pytest.mark.long
def test_a_module_holds_an_instance_of_a_class_of_the_script(same):
    script = """
        from dataclasses import dataclass
        import config

        @dataclass
        class Prior:
            width: float

        config.PRIOR = Prior(0.5)

        def work(x):
            return x * config.PRIOR.width, isinstance(config.PRIOR, Prior)
    """
    same(script, {"config.py": "PRIOR = None"})


@pytest.mark.long
def test_an_initializer_runs_after_the_changes_of_the_script(same):
    script = """
        import config
        config.K = 5
        config.MODE = "script"

        def start(mode):
            config.TABLE = [config.K * i for i in range(3)]
            config.MODE = mode

        def work(i):
            return config.TABLE[i], config.MODE

        if __name__ == "__main__":
            with Pool(initializer=start, initargs=["worker"]) as pool:
                print(list(pool.map(work, range(3))), list(pool.map(work, [2])))
    """
    same(script, {"config.py": "K, MODE, TABLE = 1, 'module', None"})


@pytest.mark.long
def test_what_calls_change_in_a_module_lasts_from_one_map_to_the_next(same):
    script = """
        import tally
        tally.SEEN.append("script")

        def work(x):
            tally.SEEN.append(x)
            return len(tally.SEEN)

        def report():
            return tally.SEEN

        if __name__ == "__main__":
            with Pool() as pool:
                print(list(pool.map(work, range(2))), list(pool.map(work, range(2))), pool.submit(report).result())
    """
    same(script, {"tally.py": "SEEN = []"})


@pytest.mark.long
def test_locks_connections_and_timestamps_in_a_module_cause_no_warning(same):
    services = """
        import datetime, functools, logging, os, sqlite3, sys, threading, time, uuid
        LOCK, LOCAL, LOG, OUT = threading.Lock(), threading.local(), logging.getLogger("lab"), sys.stdout
        DB = sqlite3.connect(":memory:", check_same_thread=False)
        STARTED, TODAY, PID, RUN_ID = time.time(), datetime.datetime.now(), os.getpid(), uuid.uuid4()
        NAMES = {"alpha", "beta", "gamma", "delta"}
        TICKETS = (n for n in range(100))
        SHARED = {"lock": threading.RLock()}
        K = 1

        @functools.cache
        def square(x):
            with LOCK:
                return K * DB.execute("select ? * ?", (x, x)).fetchone()[0] + len(NAMES)
    """
    script = """
        import services
        services.K = 5
        services.square(7)

        def work(x):
            return services.square(x)
    """
    same(script, {"services.py": services})


@pytest.mark.long
def test_new_workers_get_the_changes_but_do_not_repeat_an_unseeded_generator(same):
    """Fork does not support `max_tasks_per_child`, so spawn is the only control."""
    files = {"noise.py": "import random, numpy\nRNG, PLAIN, SCALE = numpy.random.default_rng(), random.Random(), 1"}
    script = """
        import noise
        noise.SCALE = 5

        def work(x):
            return noise.SCALE, noise.RNG.random(), noise.PLAIN.random()

        if __name__ == "__main__":
            with Pool(max_tasks_per_child=1) as pool:
                scales, *draws = zip(*pool.map(work, range(2)))
            print(scales, [len(set(each)) for each in draws])
    """
    assert same.run("spawn", script, files).stdout == "(5, 5) [2, 2]\n"
    ours = same.run("local", script, files)
    assert (ours.stdout, ours.stderr) == ("(5, 5) [2, 2]\n", "")


@pytest.mark.long
def test_a_change_that_cannot_be_pickled_holds_where_it_is_only_compared_with_none(same):
    files = {"store.py": "DB = None\ndef work(x): return DB is not None"}
    script = """
        import sqlite3
        import store
        from store import work
        store.DB = sqlite3.connect(":memory:")
    """
    assert same.run("spawn", script, files).stdout == "[True, True, True]\n"
    assert same.run("local", script, files).stdout == "[True, True, True]\n"


@pytest.mark.long
def test_a_call_fails_if_it_catches_the_refusal_or_would_connect_by_itself(same):
    store = """
        import sqlite3
        DB = None

        def connect_lazily():
            global DB
            if DB is None:
                DB = sqlite3.connect(":memory:")
            return DB.total_changes

        def forgive():
            try:
                return DB.total_changes
            except Exception:
                return None
    """
    script = """
        import sqlite3, store

        store.DB = sqlite3.connect("other.db")
        with Pool() as pool:
            for function in store.connect_lazily, store.forgive:
                print(str(pool.submit(function).exception()).partition(",")[0])
    """
    assert same.run("local", script, {"store.py": store}).stdout == "the call uses store.DB\n" * 2


@pytest.mark.long
@pytest.mark.parametrize("replaces", [True, False])
def test_only_the_calls_that_use_a_replaced_connection_fail_until_the_initializer_sets_it(same, replaces):
    store = """
        import sqlite3

        def connect(value):
            connection = sqlite3.connect(":memory:")
            connection.execute(f"create table t as select {value}")
            return connection

        DB = connect(1)
        def read(is_needed): return DB.execute("select * from t").fetchone()[0] if is_needed else 0
    """
    script = f"""
        import store

        def replace():
            store.DB = store.connect(2)

        if {replaces}:
            replace()
        for initializer in None, replace:
            with Pool(initializer=initializer) as pool:
                for is_needed in False, True:
                    future = pool.submit(store.read, is_needed)
                    print(str(future.exception() or future.result()).partition(",")[0])
    """
    printed = same.run("local", script, {"store.py": store}).stdout.splitlines()
    assert printed == ["0", "the call uses store.DB" if replaces else "1", "0", "2"]


@pytest.mark.long
@pytest.mark.parametrize("method", ["get", "__getitem__"])
def test_a_dictionary_answers_for_any_attribute(same, method):
    config = f"class Options(dict): __getattr__ = dict.{method}\nOPTIONS = Options(rate=1)"
    script = """
        import config
        config.OPTIONS["rate"] = 5

        def work(x):
            return x * config.OPTIONS.rate
    """
    same(script, {"config.py": config})


@pytest.mark.long
def test_the_script_does_not_overwrite_what_calls_have_logged_in_its_new_file(same):
    script = """
        import logging

        logging.basicConfig(filename="run.log", filemode="w")
        with Pool() as pool:
            pool.submit(logging.warning, "from a call").result()
        logging.warning("from the script")
        print(open("run.log").read())
    """
    assert same.run("local", script).stdout == same.run("fork", script).stdout


@pytest.mark.long
def test_what_an_initializer_assigns_to_a_global_does_not_replace_its_old_value_elsewhere(same):
    same("""
        import http, math

        TABLE, SIZE, STATUS, METHOD, OPTIONS = None, 0, http.HTTPStatus.OK, math.sin, {}
        OTHERS = [None, 0, http.HTTPStatus.OK, math.sin]

        def prepare():
            global TABLE, SIZE, STATUS, METHOD, OPTIONS
            TABLE, SIZE, STATUS, METHOD, OPTIONS = [1], [2], http.HTTPStatus.GONE, [3], {"new": 4}

        def work(i, damping=None, options=OPTIONS, *, start=0):
            return TABLE, SIZE, STATUS, METHOD, OPTIONS, OTHERS, damping, options, start

        if __name__ == "__main__":
            with Pool(initializer=prepare) as pool:
                print(list(pool.map(work, range(2))))
    """)


@pytest.mark.long
def test_a_new_setting_of_a_module_does_not_replace_equal_globals_of_the_script(same):
    script = """
        import numpy, settings

        STEPS, OTHERS = 5, [None, "fast", numpy.sin]

        def work():
            return STEPS, OTHERS, settings.SIZE, settings.LIMIT, settings.MODE, settings.SHAPE

        with Pool() as pool:
            print(pool.submit(work).result())
            settings.SIZE, settings.LIMIT, settings.MODE, settings.SHAPE = 7, [1], "slow", numpy.cos
            print(pool.submit(work).result())
    """
    files = {"settings.py": "import numpy\nSIZE, LIMIT, MODE, SHAPE = 5, None, 'fast', numpy.sin"}
    assert same.run("local", script, files).stdout == same.run("loop", script, files).stdout


def test_workers_run_their_own_exit_handlers_but_not_those_of_imported_modules(desk):
    desk.write("summary.py", "import atexit\natexit.register(print, 'summary')\ndef work(): pass")
    done = desk.python("""
        import atexit, ctypes, multiprocessing.util, pathlib, penstock, summary

        def prepare():
            first, second, libc = open("first", "w"), open("second", "w"), ctypes.CDLL(None)
            libc.fopen.restype = ctypes.c_void_p
            first.write("a"), second.write("b"), libc.fputs(b"c", ctypes.c_void_p(libc.fopen(b"third", b"w")))
            multiprocessing.util.Finalize(None, first.close, exitpriority=1)
            atexit.register(second.close)

        with penstock.Executor.local(max_workers=1, initializer=prepare) as executor:
            executor.submit(summary.work).result()
        print(*(pathlib.Path(name).read_text() for name in ("first", "second", "third")))
    """)
    assert done.stdout == "a b c\nsummary\n"


@pytest.mark.long
def test_the_files_that_an_initializer_leaves_open_are_complete_after_the_shutdown(desk):
    pytest.importorskip("h5py")
    done = desk.python("""
        import gzip, h5py, penstock

        def prepare():
            global plain, packed, arrays
            plain, packed, arrays = open("rows", "w"), gzip.open("rows.gz", "wt"), h5py.File("rows.h5", "w")
            plain.write("a"), packed.write("b"), arrays.create_dataset("x", data=[1])

        with penstock.Executor.local(max_workers=1, initializer=prepare) as executor:
            executor.submit(int).result()
        print(open("rows").read(), gzip.open("rows.gz", "rt").read(), h5py.File("rows.h5")["x"][0])
    """)
    assert (done.stdout, done.stderr) == ("a b 1\n", "")


@pytest.mark.long
def test_a_value_follows_the_replacement_of_an_object_that_it_refers_to(same):
    files = {"config.py": "SIZES = [1]\nALL = {'sizes': SIZES}"}
    script = """
        import config

        def work():
            return config.ALL, config.ALL["sizes"] is config.SIZES

        if __name__ == "__main__":
            with Pool() as pool:
                print(pool.submit(work).result())
                config.SIZES = config.ALL["sizes"] = [2, 3]
                print(pool.submit(work).result())
    """
    assert same.run("local", script, files).stdout == "({'sizes': [1]}, True)\n({'sizes': [2, 3]}, True)\n"
