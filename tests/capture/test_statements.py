"""Calls see what the script's statements have done to libraries, and to objects that cannot be copied."""

import pytest

pytestmark = pytest.mark.slow


@pytest.mark.long
def test_parts_of_imported_objects_and_views_keep_their_identity(same):
    script = """
        import numpy as np
        import config
        solver, field = config.RUN["solver"], config.STATE.field
        buffer = np.zeros(6)
        positions = buffer[:3]

        def work(x):
            solver["steps"], field[:], positions[:] = x, x, x
            return config.summary(), float(buffer.sum())
    """
    config = """
        import types, numpy
        RUN, STATE = {"solver": {"steps": -1}}, types.SimpleNamespace(field=numpy.zeros(3))
        def summary(): return RUN["solver"]["steps"], float(STATE.field.sum())
    """
    same(script, {"config.py": config})


@pytest.mark.long
def test_attributes_of_cached_and_thread_local_objects_are_set(same):
    config = """
        import functools, threading, types
        LOCAL = threading.local()
        LOCAL.unit = "m"

        @functools.lru_cache
        def settings(): return types.SimpleNamespace(rate=0.1, steps=1)
    """
    script = """
        import config
        config.settings().rate = 0.2
        settings = config.settings()
        settings.steps = 5
        config.LOCAL.unit = "km"

        def work(x):
            return config.settings(), config.LOCAL.unit
    """
    same(script, {"config.py": config})


@pytest.mark.long
def test_later_changes_of_the_script_do_not_undo_those_of_the_initializer_or_the_calls(same):
    model = """
        K, SEEN, SQUARES = 1, [], {}
        def start():
            global K
            K = 2
        def work(x):
            SEEN.append(x)
            SQUARES[x] = x * x
            return K, SEEN[:], [SQUARES[each] for each in SEEN]
    """
    script = """
        import model

        if __name__ == "__main__":
            with Pool(initializer=model.start) as pool:
                for x in range(3):
                    print(pool.submit(model.work, x).result())
                    model.K = 99
                    model.work(10 + x)
    """
    same(script, {"model.py": model})


@pytest.mark.long
def test_a_module_has_chosen_its_function_before_the_script_changed_the_flag(same):
    model = """
        import config
        if config.FAST:
            def work(x): return "fast"
        else:
            def work(x): return "slow"
    """
    script = "import config\nfrom model import work\nconfig.FAST = True\n"
    same(script, {"config.py": "FAST = False", "model.py": model})


@pytest.mark.long
def test_loggers_write_to_the_file_of_the_script(same):
    same("""
        import logging
        logging.addLevelName(25, "NOTE")
        logging.basicConfig(filename="run.log", format="%(levelname)s %(name)s %(message)s")
        log = logging.getLogger("lab")
        log.setLevel(logging.INFO)

        def work(x):
            log.log(25, "step %d", x)
            log.debug("hidden")

        if __name__ == "__main__":
            with Pool() as pool:
                list(pool.map(work, range(3)))
            print(open("run.log").read())
    """)


@pytest.mark.long
def test_setters_decorators_and_assignments_of_libraries_are_repeated(same):
    same("""
        import builtins, calendar, mimetypes
        import pandas as pd
        from mpmath import mp, pi
        calendar.setfirstweekday(int("6"))
        mimetypes.add_type("application/x-lab", ".lab")
        builtins.UNIT = "km"
        mp.dps = 30

        @pd.api.extensions.register_series_accessor("lab")
        class Accessor:
            def __init__(self, series): self.total = int(series.sum())

        def work(x):
            return calendar.firstweekday(), mimetypes.guess_type("a.lab"), UNIT, str(+pi), pd.Series([x, 1]).lab.total
    """)


@pytest.mark.long
def test_django_is_set_up_before_its_models_are_imported(same):
    script = """
        import django
        from django.conf import settings
        DATABASE = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
        settings.configure(INSTALLED_APPS=["shop"], TIME_ZONE="Asia/Tokyo", DATABASES={"default": DATABASE})
        django.setup()
        from shop.models import Item

        def work(x):
            return str(Item.objects.filter(size=x).query), settings.TIME_ZONE
    """
    models = "from django.db import models\nclass Item(models.Model):\n    size = models.IntegerField()"
    same(script, {"shop/__init__.py": "", "shop/models.py": models})


@pytest.mark.long
def test_functions_and_enums_of_the_script_are_found_by_computed_names(same):
    same("""
        import enum, sys

        class Planet(enum.Enum):
            EARTH = 6.0, 6.4
            def __init__(self, mass, radius): self.mass = mass

        def step_a(x): return x * Planet.EARTH.mass

        def work(x):
            names = [name for name in globals() if name.startswith("step_")]
            return [getattr(sys.modules[__name__], name)(x) for name in names]
    """)


@pytest.mark.long
def test_views_stay_attached_after_the_script_has_written_to_them(same):
    model = """
        import numpy as np
        U = np.zeros(6)
        INNER = U[1:-1]
        def energy(a):
            INNER[:] = a
            return float(U @ U)
    """
    script = """
        import numpy as np
        import model
        model.energy(1)
        P = np.zeros(3)
        HEAD = P[:2]

        def head():
            return float(HEAD.sum())

        def work(x):
            P[:] = x
            return model.energy(x), head()
    """
    same(script, {"model.py": model})


@pytest.mark.long
def test_filters_loggers_and_globals_of_workers_survive_other_changes_of_the_script(same):
    same("""
        import logging, random, warnings
        rng = random.Random(0)

        def start():
            global rng
            rng = random.Random(1)
            logging.getLogger().setLevel(logging.INFO)

        def work(x):
            if x == 0:
                warnings.simplefilter("error", RuntimeWarning)
            try:
                warnings.warn("overflow", RuntimeWarning)
            except RuntimeWarning:
                return rng.random(), logging.getLogger().level

        if __name__ == "__main__":
            with Pool(initializer=start) as pool:
                for x in range(3):
                    print(pool.submit(work, x).result())
                    rng.random()
                    warnings.filterwarnings("ignore", message=f"unrelated {x}")
                    logging.getLogger().setLevel(logging.ERROR)
    """)


@pytest.mark.long
def test_a_class_of_the_script_registers_under_one_of_its_attributes(same):
    base = """
        class Model:
            known = {}
            def __init_subclass__(cls): Model.known[cls.name] = cls
    """
    script = """
        from base import Model

        class Linear(Model):
            name = "linear"

        def work(x):
            return sorted(Model.known)
    """
    same(script, {"base.py": base})
