"""A study notices changed libraries, variables and module state, and keeps equal calls apart as samples."""

import secrets

import pytest
from kit.same_answer import files_containing

pytestmark = pytest.mark.slow


@pytest.mark.long
def test_only_libraries_that_the_call_imports_count(study):
    study.install("labcore", "1.0", "STEP = 1")
    study.install("labfit", "1.0", "import labcore\ndef fit(x): return x + labcore.STEP", requires=["labcore"])
    study.install("labplot", "1.0", "STYLE = 'dots'")
    study.start("""
        import labfit, labplot

        def work(x):
            return labfit.fit(x)
    """)
    study.install("labplot", "2.0", "STYLE = 'lines'")
    study.install("labnew", "1.0", "")
    study.check(computed=0)
    study.install("labfit", "1.1", "import labcore\ndef fit(x): return x - labcore.STEP", requires=["labcore"])
    assert "labfit" in study.check(computed=3).stderr
    study.install("labcore", "1.1", "STEP = 2")
    assert "labcore" in study.check(computed=3).stderr


@pytest.mark.long
def test_a_library_is_imported_inside_the_call(study):
    study.install("labfit", "1.0", "STEP = 1")
    study.start("""
        def work(x):
            import labfit
            return x + labfit.STEP
    """)
    study.install("labfit", "1.1", "STEP = 2")
    study.check(computed=3)


@pytest.mark.long
def test_a_version_stands_for_code_and_libraries_but_not_for_files(study):
    script = """
        from pathlib import Path
        import labfit

        def work(i):
            return int(Path(f"{i}.txt").read_text()) + labfit.STEP

        with Pool(version="1") as pool:
            print(list(pool.map(work, range(2))))
    """
    study.install("labfit", "1.0", "STEP = 1")
    study.start(script, {"0.txt": "10", "1.txt": "20"}, calls=2)
    study.install("labfit", "1.1", "STEP = 2 - 1")
    study.edit("+ labfit.STEP", "+ labfit.STEP + 0")
    study.write("1.txt", "30")
    study.check(computed=1)
    study.edit('version="1"', 'version="2"')
    study.check(computed=2)


@pytest.mark.long
def test_only_variables_that_a_call_reads_count(study):
    study.environment |= {"LAB_SCALE": "2", "LAB_UNUSED": "a"}
    study.start("""
        import os

        def work(i):
            if i == 0:
                return os.environ["LAB_SCALE"]
            return os.getenv("LAB_MODE", "fast") if i == 1 else None
    """)
    study.environment |= {"LAB_SCALE": "3", "LAB_UNUSED": "b"}
    study.check(computed=1)
    study.environment["LAB_MODE"] = "exact"
    study.check(computed=1)


@pytest.mark.long
def test_a_variable_counts_if_a_module_reads_it_on_import_but_not_if_a_library_does(study):
    study.install("labfit", "1.0", "import os\ndef fit(x): return x if os.getenv('LAB_COLOURS') else +x")
    study.environment |= {"LAB_SCALE": "2", "LAB_COLOURS": "dark"}
    script = """
        import config, labfit

        def work(x):
            return labfit.fit(x) + config.SCALE
    """
    study.start(script, {"config.py": "import os\nSCALE = int(os.environ['LAB_SCALE'])"})
    study.environment["LAB_COLOURS"] = "light"
    study.check(computed=0)
    study.environment["LAB_SCALE"] = "3"
    study.check(computed=3)


@pytest.mark.long
def test_the_order_of_dictionaries_and_keyword_arguments_counts(study):
    script = """
        WEIGHTS = {"u": 1, "v": 2}

        def columns(row):
            return list(row)

        def keywords(**options):
            return list(options)

        def weights():
            return list(WEIGHTS)

        with Pool() as pool:
            print(list(pool.map(columns, [{"a": 1, "b": 2}, {"c": 3}])))
            print(pool.submit(keywords, x=1, y=2).result(), pool.submit(weights).result())
    """
    study.start(script, calls=4)
    study.edit('"a": 1, "b": 2', '"b": 2, "a": 1')
    study.edit("x=1, y=2", "y=2, x=1")
    study.edit('"u": 1, "v": 2', '"v": 2, "u": 1')
    study.check(computed=3)


@pytest.mark.long
def test_module_values_library_settings_and_the_command_line_count(study):
    script = """
        import decimal, sys
        import config
        config.K = 5
        decimal.getcontext().prec = 6

        def work(x):
            return decimal.Decimal(config.K + x) / 11, sys.argv[1]
    """
    study.arguments = ["first"]
    study.start(script, {"config.py": "K = 1"})
    study.edit("K = 5", "K = 6")
    study.check(computed=3)
    study.edit("prec = 6", "prec = 9")
    study.check(computed=3)
    study.arguments = ["second"]
    study.check(computed=3)


@pytest.mark.long
def test_timestamps_locks_and_caches_in_a_module_do_not_prevent_reuse(study):
    model = """
        import logging, threading, time
        STARTED, LOCK, LOG = time.time(), threading.Lock(), logging.getLogger("model")
        NAMES = {"alpha", "beta", "gamma", "delta"}
        CACHE = {}

        def square(x):
            with LOCK:
                return CACHE.setdefault(x, x * x) + len(NAMES)
    """
    script = """
        import model

        def first(x):
            return model.square(x)

        def second(x):
            return -model.square(x)

        with Pool() as pool:
            print(list(pool.map(first, range(2))), list(pool.map(second, range(2))))
    """
    study.arguments = ["--title", "draft"]
    study.start(script, {"model.py": model}, calls=4)
    study.arguments = ["--title", "final"]  # No call reads the command line.
    study.check(computed=0)


@pytest.mark.long
def test_equal_calls_are_separate_samples(study):
    script = """
        import random
        from pathlib import Path

        def estimate(n):
            return sum(random.random() for _ in range(n)) / n

        with Pool() as pool:
            samples = list(pool.map(estimate, [1000] * 8))
            futures = [pool.submit(estimate, 500) for _ in range(3)]
            samples = [future.result() for future in futures] + samples
        print(len(set(samples)))
        with open("samples.log", "a") as log:
            print(*samples, file=log)
    """
    study.start(script, calls=11)
    study.edit("* 8", "* 10")
    study.check(computed=2)
    first, second, third = (line.split() for line in (study.ours / "samples.log").read_text().splitlines())
    assert first == second == third[:11]


def test_a_later_repetition_is_reused_with_one_note(study):
    study.create("""
        def work(x):
            with open("calls.log", "a") as log:
                print(x, file=log)
            return x * x

        with Pool() as pool:
            print([pool.submit(work, 3).result() for _ in range(4)])
    """)
    note = study.compare().warnings
    assert (study.ours / "calls.log").read_text() == "3\n"
    assert note.count("reuse=False") == 1, note
    assert "seed" in note


@pytest.mark.long
def test_stored_results_are_instances_of_the_classes_of_the_script(study):
    script = """
        import enum
        from dataclasses import dataclass

        class Quality(enum.Enum):
            GOOD = 1

        @dataclass
        class Fit:
            slope: int
            quality: Quality

            def report(self):
                return f"slope {self.slope}"

        def work(x):
            return Fit(x, Quality.GOOD)

        with Pool() as pool:
            for x, fit in enumerate(pool.map(work, range(3))):
                print(type(fit) is Fit, fit == Fit(x, Quality.GOOD), fit.quality is Quality.GOOD, fit.report())
    """
    study.start(script)
    study.edit("slope {", "gradient {")
    study.check(computed=3)


@pytest.mark.long
def test_a_module_value_changes_while_the_executor_is_open(study):
    script = """
        import model

        with Pool() as pool:
            for model.K in (2, 3):
                print(list(pool.map(model.scale, [1, 2])))
    """
    study.start(script, {"model.py": "K = 1\ndef scale(x): return K * x"}, calls=4)
    study.edit("(2, 3)", "(3, 1, 2)")
    study.check(computed=2)


@pytest.mark.long
def test_a_worker_with_a_stale_cache_does_not_spoil_the_study(study):
    loaders = """
        import functools, pathlib

        @functools.cache
        def gain():
            return int(pathlib.Path("gain.txt").read_text())
    """
    script = """
        from pathlib import Path
        import loaders

        def work(x):
            return loaders.gain() * x

        with Pool() as pool:
            for gain, inputs in [("2", [1, 2]), ("30", [3, 4])]:
                Path("gain.txt").write_text(gain)
                loaders.gain.cache_clear()
                print(list(pool.map(work, inputs)))
    """
    study.start(script, {"loaders.py": loaders}, calls=4)


@pytest.mark.long
def test_a_worker_with_a_module_from_before_a_reload_does_not_spoil_the_study(study):
    script = """
        import importlib, sys
        from pathlib import Path
        sys.dont_write_bytecode = True
        Path("constants.py").write_text("G = 9.81")
        import constants

        def work(x):
            return constants.G * x

        with Pool() as pool:
            print(list(pool.map(work, [1, 2])))
            Path("constants.py").write_text("G = 1.625")
            importlib.reload(constants)
            print(list(pool.map(work, [1, 2])))
    """
    study.start(script, calls=4)


@pytest.mark.long
def test_the_study_directory_holds_no_secret_of_the_program(study):
    script = """
        import multiprocessing, os, sys
        from pathlib import Path
        import config
        config.TOKEN = os.environ["LAB_TOKEN"]
        Path("authkey.log").write_bytes(multiprocessing.current_process().authkey)

        def work(x):
            return "a stored result", len(config.TOKEN), len(config.KEY), len(sys.argv[1]), len(os.getenv("LAB_LOGIN"))
    """
    hidden = {name: secrets.token_hex(16) for name in ("LAB_TOKEN", "LAB_KEY", "LAB_LOGIN")}
    study.environment |= hidden
    study.arguments = [secrets.token_hex(16)]
    study.start(script, {"config.py": "import os\nTOKEN, KEY = '', os.environ['LAB_KEY']"})
    study.environment["LAB_TOKEN"] = secrets.token_hex(17)
    said = study.check(computed=3).stderr
    assert files_containing(b"a stored result", study.ours / "study"), "the search cannot read the study"
    for secret in [*hidden.values(), *study.arguments, study.environment["LAB_TOKEN"]]:
        assert files_containing(secret.encode(), study.ours / "study") == []
        assert secret not in said
    assert files_containing((study.ours / "authkey.log").read_bytes(), study.ours / "study") == []


@pytest.mark.long
def test_the_script_gives_a_module_a_new_generator_for_each_map(study):
    script = """
        import random
        import model

        with Pool() as pool:
            for seed in range(3):
                model.RNG = random.Random(seed)
                print(list(pool.map(model.draw, [1])))
    """
    study.start(script, {"model.py": "import random\nRNG = random.Random()\ndef draw(x): return x * RNG.random()"})


@pytest.mark.long
@pytest.mark.parametrize(
    "answer",
    [
        'pickle.loads(b"cmodel\\nModel\\n.")().predict(x)',
        "base.Model.__subclasses__()[0].factor * x",
        '"{it.K}".format(it=config)',
        "model.count(x)",
    ],
    ids=["pickle", "subclass", "format", "query"],
)
def test_a_module_value_counts_although_no_code_names_it(study, answer):
    model = """
        import base, config

        class Model(base.Model):
            factor = 1
            def predict(self, x): return config.K * x

        def count(x):
            import pandas
            return len(pandas.DataFrame({"a": range(9)}).query("a < @config.K"))
    """
    script = f"""
        import pickle, sys
        import base, config, model
        config.K = model.Model.factor = int(sys.argv[1])

        def work(x):
            return {answer}
    """
    study.arguments = ["3"]
    study.start(script, {"base.py": "class Model: pass", "config.py": "K = 1", "model.py": model})
    study.arguments = ["4"]
    study.check(computed=3)


@pytest.mark.long
def test_a_saved_model_reads_a_module_that_only_the_script_imports(study):
    script = """
        import pickle, sys
        import config
        config.K = int(sys.argv[1])

        def work(x):
            return pickle.loads(b"cmodel\\nModel\\n.")().predict(x)
    """
    model = "import config\nclass Model:\n    def predict(self, x): return config.K * x"
    study.arguments = ["3"]
    study.start(script, {"config.py": "K = 1", "model.py": model})
    study.arguments = ["4"]
    study.check(computed=3)
