"""Fingerprints: equal calls have the same one, and calls with different results never do."""

import os
import runpy
import socket
import subprocess
import sys
from collections import OrderedDict
from datetime import date
from decimal import Decimal
from importlib import invalidate_caches
from pathlib import Path
from random import Random

import numpy as np
import pytest
from kit.small_programs import SmallProgram

from penstock.capture.fingerprint import Fingerprint, Scope, read_loaded_sources
from penstock.capture.objects.digests import Doubt

SCOPE = Scope(read_loaded_sources)
KEYWORDS = [([], {"a": 1, "b": 2}), ([], {"b": 2, "a": 1})]


def digest(*args, **kwargs):
    return Fingerprint(len, SCOPE).of_arguments(args, kwargs)[0]


def test_equal_arguments_have_one_fingerprint():
    matrix, shared = np.arange(6.0).reshape(2, 3), [1]
    pairs = [
        ({"a": shared, "b": shared}, {"a": [1], "b": [1]}),
        ({0, 8, 16}, {16, 8, 0}),
        (matrix[:, ::2], matrix[:, ::2].copy()),
        ([shared, shared], [[1], [1]]),
        (10**5000, 10**5000 + 0),
    ]
    assert [digest(one) == digest(other) for one, other in pairs] == [True] * len(pairs)
    assert digest(a=1, b=[2]) == digest(b=[2], a=1)


def test_the_order_of_a_dictionary_or_an_array_counts_except_in_the_unordered_digest():
    arrays = [([np.ones((2, 3), order=order)], {}) for order in "CF"]
    for function, calls in [
        (len, [([{"a": 1, "b": 2}], {}), ([{"b": 2, "a": 1}], {})]),
        (dict, KEYWORDS),
        (len, arrays),
    ]:
        fingerprint = Fingerprint(function, SCOPE)
        assert len({fingerprint.of_arguments(*call).digest for call in calls}) == 2
        assert len({fingerprint.of_unordered_arguments(*call) for call in calls}) == 1


def test_different_arguments_have_different_fingerprints():
    first, second, loop = object(), object(), [1]
    loop.append(loop)
    values = [
        1, 1.0, True, "1", b"1", 1 + 0j, Decimal(1), np.int64(1), np.float64(1), np.float32(1), None, 0.0, -0.0,
        [1], (1,), {1}, frozenset({1}), [[1]], [True], {1: 1}, {1.0: 1}, {1: True}, [], (), {}, set(), "", loop,
        OrderedDict(a=1, b=2), OrderedDict(b=2, a=1), date(2030, 1, 1), Path("1"), range(1), bytearray(b"1"),
        np.zeros(2), np.zeros((1, 2)), np.zeros(2, "int64"), np.zeros(2, "datetime64[s]"), np.zeros(2, "datetime64[D]"),
        np.array([1], object), np.array([True], object), np.ma.array([0.0, 0.0], mask=[0, 1]), np.float64(0),
        np.array(0.0), np.zeros(1), (first, first), (first, second), np.sin, np.cos, min, max, "a".upper, "b".upper,
        np.random.default_rng(1), np.random.default_rng(2), np.timedelta64(1, "s"), np.timedelta64(1, "D"),
    ]  # fmt: skip
    assert len({*map(digest, values)}) == len(values)
    assert len({digest(1, 2), digest((1, 2)), digest(1, b=2), digest(1, "b", 2), digest(a=1, b=2)}) == 5


@pytest.mark.slow
def test_data_frames_count_by_their_contents():
    import pandas as pd

    whole = pd.DataFrame({"a": [1, 2], "b": ["x", "y"], "c": [3, 4]})
    grown = pd.DataFrame({"a": [1, 2]}, index=[0, 1]).assign(b=["x", "y"]).assign(c=[3, 4])
    assert digest(whole) == digest(grown)
    others = [
        whole, whole.astype({"a": float}), whole.astype({"a": "Int64"}), whole.astype({"b": "category"}), whole[::-1],
        whole.rename(columns={"a": "z"}), whole.rename_axis("row"), whole.set_index(["a", "b"]), whole["a"], whole["c"],
        whole.assign(b=pd.Categorical(["x", "y"], ["y", "x"])), whole.assign(b=["x", None]),
        *(pd.date_range("2030", periods=2, tz=zone) for zone in (None, "UTC", "Asia/Tokyo")),
    ]  # fmt: skip
    assert len({*map(digest, others)}) == len(others)


STABLE = """
import abc, dataclasses, enum, functools, logging, re, threading, typing
import numpy, pandas, pydantic
from penstock.capture.fingerprint import Fingerprint, Scope, read_loaded_sources

class Colour(enum.Enum):
    RED = 1
class Base(abc.ABC):
    @abc.abstractmethod
    def size(self): ...
@dataclasses.dataclass
class Point(Base):
    x: float | None = 0
    tags: set[str] = dataclasses.field(default_factory=lambda: {"a", "b", "c"})
    def size(self): return super().size()
    @functools.cached_property
    def twice(self): return 2 * self.x
class Pair(typing.NamedTuple):
    left: int
class Model(pydantic.BaseModel):
    name: str = "a"
WORDS, LOCK, PATTERN, log = {"one", "two", "three"}, threading.Lock(), re.compile("a+"), logging.getLogger(__name__)
@functools.cache
def helper(x): return x in {"p", "q", "r"}
def simulate(x): return helper(x), WORDS, LOCK, PATTERN, log, Colour.RED, Point, Pair(1), Model, numpy.mean

fingerprint = Fingerprint(simulate, Scope(read_loaded_sources))
arguments = Point(), Model(), Colour.RED, {frozenset(WORDS): pandas.DataFrame({"a": sorted(WORDS)})}
print(fingerprint.digest.hex(), fingerprint.of_arguments(arguments, {})[0].hex())
"""


@pytest.mark.long
@pytest.mark.slow
def test_a_fingerprint_is_the_same_in_every_process_and_directory(tmp_path):
    printed = set()
    for seed in ("1", "2"):
        (tmp_path / seed).mkdir()
        (script := tmp_path / seed / "study.py").write_text("# a comment\n" * int(seed) + STABLE)
        environment = {**os.environ, "PYTHONHASHSEED": seed}
        printed.add(subprocess.check_output([sys.executable, script], env=environment, text=True))
    assert len(printed) == 1


@pytest.mark.parametrize(
    ("source", "reason"),
    [
        ("def f(name): return globals()[name]", "f uses globals"),
        ("def f(text): return eval(text)", "f uses eval"),
        ("import importlib\ndef f(name): return importlib.import_module(name)", "f uses import_module"),
        ("from importlib import import_module as load\ndef f(name): return load(name)", "uses import_module"),
        ("import sys\ndef f(): sys.path.append('lib'); import only_there", "f imports only_there from a directory"),
        ("def f(): return connection", "the value of connection in study .* has no fingerprint .TypeError"),
    ],
)
def test_what_cannot_be_fingerprinted_is_named(source, reason):
    with socket.socket() as connection:
        exec(source, namespace := {"__name__": "study", "connection": connection})
        with pytest.raises(Doubt, match=reason):
            Fingerprint(namespace["f"], SCOPE)


@pytest.mark.parametrize(
    ("script", "module"),
    [
        ("import small_space.model\ndef f(): return small_space.model.K", "K = 0 * {}"),
        ("import pickle, small_space.model\ndef f(data): return pickle.loads(data)", "class Model: K = {}"),
        ("CUT, QUERY = {}, 'a > @CUT'\ndef f(frame): return frame.query(QUERY)", ""),
        ("CUT = {}\ndef f(frame, queries=dict(low=['a > @CUT'])): return frame.query(queries['low'][0])", ""),
        (
            "from small_space.model import draw\ndef f(): return draw()",
            "import sys\nS = sys.argv[1]\nlen(S)\ndef draw(): pass",
        ),
    ],
    ids=[
        "package without __init__.py",
        "class in a pickle",
        "global in a query",
        "query in a default",
        "setting at import",
    ],
)
def test_indirect_dependencies_count(script, module, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    (tmp_path / "small_space").mkdir()
    scope = Scope(lambda names: read_loaded_sources({*names, "small_space.model"}), has_bundle=True)
    digests = set()
    for number in "12":
        monkeypatch.setattr(sys, "argv", ["study.py", number])
        (tmp_path / "small_space" / "model.py").write_text(module.format(number))
        invalidate_caches()
        try:
            exec(script.format(number), namespace := {"__name__": "study"})
            digests.add(Fingerprint(namespace["f"], scope).digest)
        finally:
            sys.modules.pop("small_space", None), sys.modules.pop("small_space.model", None)
    assert len(digests) == 2


def test_a_call_runs_if_its_query_may_read_a_global_that_is_not_sent_with_it():
    exec(
        "CUT = 3\ndef f(frame, q): return frame.query(q)\ndef g(frame, name): frame.query(f'a > @{name}')", study := {}
    )
    fingerprint = Fingerprint(study["f"], SCOPE)
    for arguments in ((None, "a > @CUT"), (None, {"queries": ["a > @CUT"]})):
        with pytest.raises(Doubt, match="reads the global CUT"):
            fingerprint.of_arguments(arguments, {})
    assert fingerprint.of_arguments(("ana@example.org", "a > 3"), {})[0] == digest("ana@example.org", "a > 3")
    with pytest.raises(Doubt, match="g builds a query"):
        Fingerprint(study["g"], SCOPE)


@pytest.mark.long_except("1")
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_a_program_that_is_edited_at_random_never_gets_a_stale_result(seed, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    program, results, before = SmallProgram(Random(seed)), {}, None
    for _ in range(30):
        is_harmless = program.edit()
        program.write(tmp_path)
        invalidate_caches()
        monkeypatch.setattr(sys, "argv", ["study.py", program.argument])
        try:
            namespace = runpy.run_path(
                str(tmp_path / "study.py"), {"report": lambda function: _seen(function, results)}, "__main__"
            )
        finally:
            for name in [name for name in sys.modules if name.startswith("small_")]:
                del sys.modules[name]
        assert not is_harmless or before in (None, namespace["REPORTED"]), program.history
        before = namespace["REPORTED"]
    assert 5 < len(results) < 30


def _seen(function, results):
    fingerprint = Fingerprint(function, SCOPE).digest
    result = [function(x) for x in range(3)]
    assert results.setdefault(fingerprint, result) == result
    return fingerprint
