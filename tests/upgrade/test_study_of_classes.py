"""A study of 0.8.0 stays reused with an age, except for the calls whose results that release may have got wrong."""

import json
import os
import subprocess
import sys

import pytest

from .old_release import EIGHTH, unpack_release

pytestmark = pytest.mark.slow
pytest.importorskip("pydantic")

PROGRAM = '''
import dataclasses, enum, json, os, pickle, time, typing
from dataclasses import dataclass, field
import penstock, pydantic

@dataclass
class Point:
    """A place."""
    y: int = 1
    x: int = 2

@dataclass
class Options:
    type: str = "plain"
    tags: list = field(default_factory=list)

@dataclass
class Totals:
    sums: list = field(default_factory=list)

@dataclass(slots=True)
class Particle:
    mass: int = 1

@dataclass(frozen=True, slots=True)
class Cell:
    n: int = 1

class Method(enum.Enum):
    EULER = 1
    USUAL = 1

class Sides(enum.Flag):
    LEFT = 1
    RIGHT = 2
    BOTH = 3

class Pair(typing.NamedTuple):
    b: int
    a: int = 0

class Grid:
    rows = 3
    columns = 4

class Order(pydantic.BaseModel):
    n: int = 1

class Checked(pydantic.BaseModel):
    n: int = 1
    @pydantic.field_validator("n")
    @classmethod
    def cap(cls, n): return min(n, 5)

def look_up(name):
    try:
        return Method[name]
    except KeyError:
        return None

def save_file(_):
    with open("own.pickle", "wb") as file:
        pickle.dump(Particle(7), file)

CALLS = {
    "dataclass": (lambda v: dataclasses.replace(v, x=Point().y), Point()),
    "factory in an argument": (lambda v: len(v.tags), Options()),
    "field named type": (lambda v: v.type, Options()),
    "slots": (lambda v: Particle(v.mass + 1), Particle()),
    "frozen slots": (lambda v: Cell(v), 2),
    "enum": (lambda v: (v, Method.USUAL), Method.EULER),
    "named tuple": (lambda v: Pair(v.a), Pair(1)),
    "class": (lambda v: Grid.rows * v.columns, Grid()),
    "model": (lambda v: Order(n=v.n), Order()),
    "factory": (lambda v: Totals(), Totals()),
    "alias": (look_up, "USUAL"),
    "flag": (lambda v: Sides(v).name, 3),
    "order": (lambda v: [name for name in vars(Grid) if name[0] != "_"], 0),
    "validator": (lambda v: Checked(n=v), 9),
}

def stamp(function):
    return lambda v: (function(v), time.time())

def read_file():
    with open("own.pickle", "rb") as file:
        return pickle.load(file) == Particle(7)

def add_mass(parent, more):
    return parent[0].mass + more

began, found = time.time(), {}
with penstock.Executor.local("study", max_workers=1, reuse="1d") as executor:
    futures = {name: executor.submit(stamp(function), v) for name, (function, v) in CALLS.items()}
    if os.environ["JOB_ID"] == "write":
        executor.submit(save_file, 0).result()
    else:
        for name, (function, v) in CALLS.items():
            value, at = futures[name].result()
            assert value == function(v), (name, value)
            found[name] = at < began
        assert executor.submit(read_file).result()
        assert executor.submit(add_mass, futures["slots"], 10).result() == 12
print(json.dumps([name for name, is_reused in found.items() if not is_reused]))
'''


@pytest.mark.long
def test_only_the_calls_that_may_have_been_wrong_run_again(tmp_path):
    def run(step, **variables):
        options = {"cwd": project, "env": os.environ | variables | {"JOB_ID": step}, "timeout": 120}
        return json.loads(subprocess.check_output([sys.executable, "program.py"], **options))

    (project := tmp_path / "project").mkdir()
    (project / "program.py").write_text(PROGRAM)
    run("write", PYTHONPATH=str(unpack_release(tmp_path / "old", EIGHTH).path))
    assert run("read") == ["factory", "alias", "flag", "order", "validator"]
    assert run("read") == []
