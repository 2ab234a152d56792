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
        "pool.submit(load_with, load)",
        "pool.submit(load_with, Loader())",
        "pool.submit(load_with, load, Outer)",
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
    def load_with(loader, cls=None): return apply(loader, cls or Outer)
    def choose(): return Outer
    def wait(future): return future if "penstock" in globals() else future.result()

    def load_late():
        from late import load
        return apply(load, Outer)

    class Loader:
        def __call__(self, cls, value): return load(cls, value)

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
def test_a_call_does_not_pay_for_annotations_of_methods_or_for_a_class_that_cannot_be_sent(study):
    script = """
    import plots

    class Report:
        def total(self): return 1

    @dataclass
    class Config:
        size: int
        database: Database | None = None

        @classmethod
        def parse(cls, size): return cls(typing.get_type_hints(cls)["size"](size))
        def add_to(self, report: Report, figure: plots.Figure): pass

    def work(config: Config, report: Report | None = None):
        return config.size

    with Pool() as pool:
        print([*pool.map(work, [Config.parse(size) for size in "123"])])
    """
    study.start(CLASSES + script, {"plots.py": "class Figure: pass"})
    study.edit("def total(self): return 1", "def total(self): return 2")
    study.edit("pass", "size = 1", "plots.py")
    study.check(computed=0)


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

        def work(x):
            return scale(get_type_hints(scale)["x"](x))
    """)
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
