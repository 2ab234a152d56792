"""A call can evaluate the script's annotations even if they are strings, and other calls do not pay for that."""

import sys
import types

import pytest

from penstock.capture.code.hints import find_hinted_globals

CLASSES = """
    from __future__ import annotations
    import dataclasses, threading, typing
    from dataclasses import dataclass
    from fractions import Fraction
    from pathlib import Path

    LOCK = threading.Lock()

    class Share(Fraction):
        def __str__(self): return f"{self.numerator} of {self.denominator}"

    @dataclass
    class Inner:
        share: Share

    @dataclass
    class Outer:
        inner: Inner
        path: Path

    class Database:
        def read(self):
            with LOCK: return 1
"""
ROW = '{"inner": {"share": "1/3"}, "path": "a/b"}'
LOADER = """
    import dataclasses, typing

    def load(cls, value):
        if not dataclasses.is_dataclass(cls):
            return cls(value)
        return cls(**{name: load(hint, value[name]) for name, hint in typing.get_type_hints(cls).items()})
"""


@pytest.mark.parametrize(
    ("hint", "names"),
    [
        ("'Cell | None'", {"Cell"}),
        ("list['Cell']", {"Cell"}),
        ("typing.Callable[['Cell'], int]", {"Cell"}),
        ("\"typing.Optional['Cell']\"", {"typing", "Cell"}),
        ("'*Tree'", {"Tree", "Cell"}),
        ("typing.Literal['rows']", set()),
        ("\"typing.Literal['rows']\"", {"typing"}),
        ("typing.Annotated['Cell', 'rows']", {"Cell"}),
        ("\"typing.Annotated['Cell', 'rows', LIMIT]\"", {"typing", "Cell", "LIMIT"}),
        ("'the rows'", set()),
        ("'OnlyForTypeCheckers'", set()),
        ("Cell", set()),
    ],
)
def test_only_the_names_that_python_would_evaluate_are_found(hint, names, monkeypatch):
    monkeypatch.setitem(sys.modules, "__main__", main := types.ModuleType("__main__"))
    exec("import typing\nclass Cell: pass\nrows, LIMIT, Tree = [], 3, list['Cell | Tree']", vars(main))
    exec(f"class Row:\n    x: {hint}", vars(main))
    assert find_hinted_globals(main.Row) == names


@pytest.mark.long
@pytest.mark.slow
def test_a_module_loads_the_classes_of_the_script_and_their_edits_count(study):
    work = f"""
    import loader

    def work(x, database: Missing = None):
        outer = loader.load(Outer, {ROW})
        return x, str(outer.inner.share), outer.path.name
    """
    study.start(CLASSES + work, {"loader.py": LOADER})
    study.edit("} of {", "} in {")
    study.check(computed=3)


@pytest.mark.long
@pytest.mark.parametrize(
    "call",
    [
        "pool.submit(load_class, Outer)",
        "pool.submit(load_like, Outer(None, None))",
        "pool.submit(load_late)",
        "pool.submit(load_with_global)",
        "pool.submit(Loader(), Outer)",
        "pool.submit(partial(load_with, load))",
        "pool.submit(partial(apply, load), Outer)",
        "pool.submit(Model().load)",
        "pool.submit(load_class, wait(pool.submit(choose)))",
    ],
)
def test_annotations_are_resolved_and_count_however_the_class_meets_the_loader(study, call):
    script = f"""
    from functools import partial
    from loader import load

    def apply(loader, cls): return str(loader(cls, {ROW}).inner.share)
    def load_class(cls): return apply(load, cls)
    def load_like(value): return apply(load, type(value))
    def load_with(loader): return apply(loader, Outer)
    def choose(): return Outer
    def wait(future): return future if "penstock" in globals() else future.result()

    def load_late():
        from late import load
        return apply(load, Outer)

    class Loader:
        def __call__(self, cls): return self.read(cls)
        def read(self, cls): return apply(load, cls)

    LOADER = Loader()
    def load_with_global(): return LOADER.read(Outer)

    class Model(Outer):
        def __init__(self): pass
        def load(self): return apply(load, type(self).__base__)

    with Pool() as pool:
        print({call}.result())
    """
    study.start(CLASSES + script, {"loader.py": LOADER, "late.py": LOADER}, calls=call.count("submit"))
    study.edit("} of {", "} in {")
    study.check(computed=1)


@pytest.mark.long
@pytest.mark.parametrize(
    ("fields", "result"),
    [
        pytest.param("report: Report | None = None", "Config(config.size + 1)", id="only the script parses"),
        pytest.param("database: Database | None = None", "Config.parse(config.size)", id="a field cannot be sent"),
    ],
)
def test_a_study_is_reused_although_annotations_name_what_differs_in_each_run(study, fields, result):
    script = f"""
    import time

    START = time.time()

    class Report:
        def elapsed(self): return time.time() - START

    @dataclass(frozen=True)
    class Config:
        size: int
        {fields}

        @classmethod
        def parse(cls, size): return cls(typing.get_type_hints(Sizes)["size"](size))
        def add_to(self, report: Report): pass

    class Sizes:
        size: int

    def work(config: Config, report: Report | None = None):
        return {result}.size

    with Pool() as pool:
        print([*pool.map(work, [Config.parse(size) for size in "123"])])
    """
    study.start(CLASSES + script)


@pytest.mark.long
def test_a_class_that_an_earlier_call_has_left_in_the_worker_counts(study):
    script = f"""
    def check(): return [*typing.get_type_hints(Outer)]
    def work(loader): return str(loader(Outer, {ROW}).inner.share)

    with Pool() as pool:
        print(pool.submit(check).result(), pool.submit(work, load).result())
    """
    study.start(CLASSES + LOADER + script, calls=2)
    study.edit("} of {", "} in {")
    study.check(computed=2)


@pytest.mark.long
def test_an_initializer_resolves_annotations(same):
    script = f"""
    def start():
        global CONFIG
        CONFIG = load(Outer, {ROW})

    def work():
        return str(CONFIG.inner.share)

    if __name__ == "__main__":
        with Pool(initializer=start) as pool:
            print(pool.submit(work).result())
    """
    same(CLASSES + LOADER + script)


@pytest.mark.long
def test_an_edit_of_the_annotation_of_a_function_counts_if_the_call_reads_it(study):
    study.start("""
        from typing import get_type_hints

        def scale(x: int): return 2 * x
        def show(text: object): return str(text)

        def work(number: float):
            return show(scale(get_type_hints(scale)["x"](number)))
    """)
    study.edit("text: object", "text: str")
    study.edit("number: float", "number: int")
    study.check(computed=0)
    study.edit("x: int", "x: str")
    study.check(computed=3)


@pytest.mark.long
def test_a_call_that_evaluates_no_annotation_does_not_depend_on_the_annotated_names(study):
    script = """
    def work(x: int, database: Database = None) -> Inner:
        return x, [*Outer.__annotations__]
    """
    study.start(CLASSES + script)
    study.edit("} of {", "} in {")
    study.edit("x: int", "x: float")
    study.check(computed=0)
