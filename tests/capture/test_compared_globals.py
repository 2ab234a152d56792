"""A shared pool accepts its own values, warns of those that may differ by chance, and refuses all others."""

import os
import sys
import tempfile
from importlib.util import module_from_spec, spec_from_file_location

import pytest

from penstock.capture.state import comparing, pool_values, reach, sending, steady_parts
from penstock.capture.state.receiving import read_description
from penstock.capture.state.sending import StateSender

pytestmark = pytest.mark.slow

KEY = "compared", "X"
IMPORTS = "import os, sys, tempfile, time\nfrom pathlib import Path\n"
BASE = "THREADS = int(os.environ['OMP_NUM_THREADS'])\nSTARTED = time.time()\nRATE = os.environ['RATE']"
RATE = "int(os.environ.get('RATE', 1))"


@pytest.fixture
def judge(tmp_path, monkeypatch):
    """Return a function that runs a module as a program and as a pool, and returns the verdict on its global `X`."""
    names = "compared_base", "compared"
    monkeypatch.setattr(comparing, "_matched", set())
    caches = [value for value in vars(steady_parts).values() if hasattr(value, "cache_clear")]
    for cached in reach._read_assignments, *caches:
        cached.cache_clear()  # A new module may get the id of an earlier one.
    for module in pool_values, steady_parts:  # Otherwise all modules of the tests would count as the user's.
        monkeypatch.setattr(module, "find_user_modules", lambda: {name: sys.modules[name] for name in names})

    def enter(side, root, working, source, **variables):
        for directory in root, working:
            (tmp_path / directory).mkdir(parents=True, exist_ok=True)
        monkeypatch.chdir(tmp_path / working)
        monkeypatch.setattr(sys, "argv", [f"{side}.py"])
        monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / f"{side}-tmp"))
        for name, value in {"HOME": str(tmp_path / side), **variables}.items():
            monkeypatch.setenv(name, value)
        for name, text in zip(names, (BASE, source), strict=True):
            path = tmp_path / root / f"{name}.py"
            path.write_text(IMPORTS + text)
            module = module_from_spec(spec_from_file_location(name, path))
            monkeypatch.setitem(sys.modules, name, module)
            exec(IMPORTS + text, vars(module))

    def judge(source, pool_source=None, is_set_by_script=False):
        enter("program", "program/project", "program/project", source, RATE="3", OMP_NUM_THREADS="8")
        monkeypatch.setattr(sending, "_find_assigned_keys", lambda: {KEY} if is_set_by_script else set())
        stored = []
        StateSender(lambda data: stored.append(data) or "hash", is_sent=False, inherited=None).update({KEY: KEY})
        description = read_description(stored[-1]) if stored else {}
        enter("pool", "srv/code", "var/run", pool_source or source, RATE="1", OMP_NUM_THREADS="1")
        comparison = comparing.Comparison(description, may_see_libraries=False)
        comparison.advance()
        if comparison.differing:
            return "refused"
        return "doubtful" if comparison.doubtful else "accepted"

    return judge


@pytest.mark.parametrize(
    "source",
    [
        "X = Path.home() / '.cache'",
        "X = os.path.expanduser('~/project/data')",
        "X = {'cache': Path.home() / '.cache', 'data': Path(__file__).parent / 'data', 'rate': 1}",
        "X = [tempfile.gettempdir(), str(Path(__file__).parent.parent)]",
        "X = int(os.getenv('OMP_NUM_THREADS'))",
        "import compared_base as base\nX = 100 * base.THREADS",
        "from compared_base import THREADS as N\nX = 100 * N",
    ],
)
def test_the_pool_s_own_values_are_accepted(judge, source):
    assert judge(source) == "accepted"


@pytest.mark.parametrize(
    "source",
    [
        f"X = {{'cache': Path.home() / '.cache', 'rate': {RATE}}}",
        f"S = {{'cache': Path.home() / '.cache', 'rate': {RATE}}}\nX = S['rate']",
        f"X = [os.path.abspath('out'), {RATE}]",
        "X = Path.home() / os.environ['RATE']",
        f"THREADS = {RATE}\nX = THREADS",
        "ENV = dict(os.environ)\nX = ENV['RATE']",
        "X = list({'a', os.environ['RATE']})",
        f"X = {{'a': {RATE}, 'b': 4 - {RATE}}}",
    ],
)
def test_a_setting_is_not_excused_by_its_neighbours(judge, source):
    assert judge(source) == "refused"


@pytest.mark.parametrize(
    "source",
    [
        "X = os.path.basename(sys.argv[0])",
        "X = dict(os.environ)",
        "X = os.environ.copy()",
        "X = os.path.abspath('out')",
        "X = {'out': Path('../out').resolve(), 'data': Path(__file__).parent / 'data'}",
        f"X = {RATE} * int(os.environ['OMP_NUM_THREADS'])",
        "X = {'threads': os.environ['OMP_NUM_THREADS']}",
        "S = {'threads': os.environ['OMP_NUM_THREADS'], 'seed': os.environ['RATE']}\nX = S['seed']",
    ],
)
def test_what_may_differ_by_chance_is_doubtful(judge, source):
    assert judge(source) == "doubtful"


@pytest.mark.parametrize(
    "source",
    [
        "X = list(ITEMS)",
        "X = tuple(ITEMS)",
        "X = {word: len(word) for word in ITEMS}",
        "X = {'pairs': [(word, 1) for word in ITEMS]}",
        "X = [f'{word}{n}' for word in ITEMS for n in range(1001)]",
        "X = {f'{word}{n}': n for word in ITEMS for n in range(1001)}",
    ],
)
def test_another_order_is_doubtful(judge, source):
    assert judge(source.replace("ITEMS", "'ab'"), source.replace("ITEMS", "'ba'")) == "doubtful"


SETTINGS = """
import dataclasses
@dataclasses.dataclass
class Settings:
    started: float
    rate: int
    def __post_init__(self): self.deadline = self.started + 60
"""
PARTLY_VARYING = [
    "X = {'out': Path.cwd(), 'rate': SETTING}",
    "X = {'process': time.perf_counter(), 'rate': SETTING}",
    "X = dict(run={'started': time.time(), 'rate': SETTING})",
    "X = [time.time(), SETTING]",
    SETTINGS + "X = Settings(started=time.time(), rate=SETTING)",
    SETTINGS + "X = Settings(time.time(), SETTING)",
    "LIMIT = SETTING\nX = time.time() + LIMIT",
    "DEFAULTS = {'rate': SETTING}\nX = {**DEFAULTS, 'out': os.getcwd()}",
    "S = {'out': Path.cwd(), 'rate': SETTING}\nX = S['rate']",
    "S = {'out': Path.cwd(), 'rate': SETTING}\nX = S.get('rate')",
    "X = {'out': Path.cwd()}\nX['rate'] = SETTING",
    "X = dict(rate=SETTING)\nX['started'] = time.time()",
    "def stamp(): return time.time()\nX = [Path.cwd(), stamp(), SETTING]",
    "import compared_base as base\nX = [Path.cwd(), base.STARTED, SETTING]",
    "from compared_base import STARTED\nX = [Path.cwd(), STARTED, Path.home(), SETTING]",
]


@pytest.mark.parametrize("source", PARTLY_VARYING)
def test_a_setting_beside_a_varying_part_is_refused(judge, source):
    assert judge(source.replace("SETTING", RATE)) == "refused"


@pytest.mark.parametrize(
    "source",
    [
        *(source.replace("SETTING", "2") for source in PARTLY_VARYING),
        "X = time.time()",
        "X = None\nif True: X = time.time()",
        "X = {'started': None, 'out': Path.cwd()}\nX['started'] = time.time()",
        "X = {'out': Path.cwd(), 'threads': os.environ['OMP_NUM_THREADS']}",
        "from sys import argv\nX = f'{argv[0]}-{time.time()}'",
        f"S = {{'out': Path.cwd(), 'rate': {RATE}}}\nX = S['out']",
    ],
)
def test_varying_parts_alone_are_accepted(judge, source):
    assert judge(source) == "accepted"


def test_a_varying_value_counts_by_the_settings_of_other_modules(judge):
    assert judge("import compared_base as base\nX = f'{base.RATE}-{time.time()}'") == "refused"


def test_other_positions_in_a_set_are_doubtful(judge):
    source = "WORDS = list({{{}}})\nX = {{word: n for n, word in enumerate(WORDS)}}"
    assert judge(source.format("0, 8"), source.format("8, 0")) == "doubtful"


def test_an_order_that_the_script_has_set_is_refused(judge):
    assert judge("X = ['a', 'b']", "X = ['b', 'a']", is_set_by_script=True) == "refused"


@pytest.mark.long
def test_a_study_notices_a_setting_beside_a_varying_part(same):
    files = {"config.py": f"{IMPORTS}X = {{'started': time.time(), 'rate': {RATE}}}"}
    script = """
        import config
        def work():
            from config import X
            return X["rate"]
        with Pool() as pool:
            print(pool.submit(work).result())
    """
    runs = []
    for rate in "223":
        same.environment = {**os.environ, "RATE": rate}
        runs.append(same.run("study", script, files))
    assert [(run.stdout, run.computed) for run in runs] == [("2\n", 1), ("2\n", 0), ("3\n", 1)]


@pytest.mark.long
def test_a_study_notices_a_file_that_a_module_loads_from_the_working_directory(same):
    config = f"{IMPORTS}X = (Path.cwd() / 'rate.txt').read_text()"
    script = """
        import config
        def work():
            from config import X
            return X
        with Pool() as pool:
            print(pool.submit(work).result())
    """
    runs = [same.run("study", script, {"config.py": config, "rate.txt": rate}) for rate in "223"]
    assert [(run.stdout, run.computed) for run in runs] == [("2\n", 1), ("2\n", 0), ("3\n", 1)]
