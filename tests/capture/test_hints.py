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
    exec(f"class Row:\n    x: {hint}\ndef work(x: {hint}): pass", vars(main))
    assert find_hinted_globals(main.Row) == find_hinted_globals(main.work) == names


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
        f"pool.submit(load, Outer, {ROW}).result()",
        f"[*pool.map(load, [Outer], [{ROW}])]",
        "[*pool.map(read_hints, [Outer(None, None)])]",
        "pool.submit(Model().names).result()",
        "pool.submit(abs, -1).result(), pool.submit(convert).result()",
    ],
)
def test_annotations_are_resolved_however_their_owner_reaches_the_worker(same, call):
    script = f"""
    def read_hints(value):
        return typing.get_type_hints(type(value))

    class Model(Outer):
        def __init__(self): pass
        def names(self): return [hint.__name__ for hint in typing.get_type_hints(type(self)).values()]

    def half(x: Share, database: Database = None): pass

    def convert():
        return str(typing.get_type_hints(other)["x"]("1/2")), half(1)

    def other(x: Share): pass

    if __name__ == "__main__":
        with Pool() as pool:
            print({call})
    """
    same(CLASSES + LOADER + script)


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
