"""Scripts with `type` statements, type parameters, lazy annotations and lazy imports give the control's answers."""

import sys

import pytest

pytestmark = pytest.mark.slow

TYPE_STATEMENTS = """
    from dataclasses import dataclass

    type Vector = list[float]
    type Tree[T] = T | list[Tree[T]]

    @dataclass
    class Box[T]:
        content: Tree[T]

    def first[T](values: list[T]) -> T:
        return values[0]

    def work(x: int) -> Box[Vector]:
        return Box[Vector]([first([x]), str(Vector.__value__), Tree.__name__])
"""
LAZY_TYPES = """
    from collections.abc import Callable
    from typing import TYPE_CHECKING

    if TYPE_CHECKING:
        from decimal import Decimal

    type Json = int | list[Json] | dict[str, Json]
    type Money = Decimal
    type Handler[T: (int, str), *Ts, **P] = Callable[P, tuple[T, *Ts]]

    class Node[T: Node]:
        def pair[U: Decimal, **P](self, other: U) -> tuple[T, U]:
            return other

    def work(x, alias):
        try:
            Money.__value__
        except NameError as error:
            x = str(error)
        same = alias is Json, Json.__value__.__args__[1].__args__[0] is Json, Node.__type_params__[0].__bound__ is Node
        shared = {*Handler.__value__.__parameters__} == {*Handler.__type_params__}
        shown = Handler.__value__, Handler.__type_params__[0].__constraints__, Node.pair.__type_params__
        return Json, Node[int]().pair(x), same, shared, str(shown)

    if __name__ == "__main__":
        with Pool() as pool:
            alias, *others = pool.submit(work, 1, Json).result()
        print(alias is Json, others)
"""
TYPE_DEFAULTS = """
    from typing import Generic, TypeVar

    U = TypeVar("U", default=str)
    type Pair[A, B = A] = tuple[A, B]

    class Old(Generic[U]):
        pass

    class New[A, B = int]:
        pass

    def work(x):
        defaults = U.__default__, Pair.__type_params__[1].__default__
        return str((defaults, Old[int].__args__, New[str].__args__, Pair[int].__args__))
"""
CLASS_ANNOTATIONS = """
    import functools
    from annotationlib import Format, get_annotations
    from typing import TYPE_CHECKING, NamedTuple, TypedDict, get_type_hints

    if TYPE_CHECKING:
        from collections.abc import Sequence

    class Plain:
        size: int
        other: Plain | None

        @functools.singledispatchmethod
        def grow(self, amount: Sequence[Plain]): return "unknown"

        @grow.register
        def _(self, amount: int): return amount + 1

    class Point(NamedTuple):
        x: float
        others: Sequence[Point] = ()

    class Row(TypedDict):
        name: str

    GROW = Plain().grow

    @functools.cache
    def double(x: Sequence[Plain]):
        return 2 * x

    def work(x):
        names = [*get_annotations(Point, format=Format.FORWARDREF)]
        return get_type_hints(Plain), Row.__annotations__, Point(double(x)), names, GROW(x), GROW("a")
"""
STRING_ANNOTATIONS = """
    from __future__ import annotations
    from dataclasses import dataclass
    from pathlib import Path
    from typing import NamedTuple, TypedDict, get_type_hints

    class Row(TypedDict):
        path: Path

    class Pair(NamedTuple):
        row: Row

    @dataclass
    class Box[T]:
        pair: Pair

    def work(x):
        return get_type_hints(get_type_hints(get_type_hints(Box)["pair"])["row"])["path"](str(x)).name
"""
LAZY_ANNOTATIONS = """
    from dataclasses import dataclass, fields
    from typing import TYPE_CHECKING, get_type_hints

    if TYPE_CHECKING:
        from collections.abc import Sequence

    @dataclass
    class Node:
        value: int
        parent: Node | None = None
        children: Sequence[Node] = ()

    def scale(x: Later) -> float:
        return 2.0 * x

    def work(x: Sequence[int]) -> Node:
        return Node(x, Node(scale(x))), [field.name for field in fields(Node)], get_type_hints(scale)["x"].__name__

    class Later:
        pass
"""
LAZY_MODULE = """
    lazy import rates
    lazy from fractions import Fraction

    NOTHING = sentinel("NOTHING")

    def scale(x, by=NOTHING):
        return Fraction(x, rates.RATE) if by is NOTHING else None
"""
LAZY_IMPORTS = """
    import functools, penstock
    lazy import statistics, absent
    lazy from model import scale

    UNSET = sentinel("UNSET")

    def work(x, y=UNSET):
        return absent.f() if x < 0 else (statistics.median([x, 9]), scale(x), y is UNSET, y)

    def checked(function):
        @functools.wraps(function)
        def wrapper(*args, **kwargs):
            for value in args:
                assert value
            return function(*args, **kwargs)
        return wrapper

    if __name__ == "__main__":
        assert penstock.task(name="pay")(checked(lambda amount: 0))._parameters.guesses_positions
        with Pool() as pool:
            print(found := pool.submit(work, 1).result(), found[3] is UNSET, pool.submit(work, 2, UNSET).result())
"""
SCRIPTS = {
    "type-statements": (TYPE_STATEMENTS, {}),
    "lazy-types": (LAZY_TYPES, {}),
    "type-defaults": (TYPE_DEFAULTS, {}),
    "string-annotations": (STRING_ANNOTATIONS, {}),
    "lazy-annotations": (LAZY_ANNOTATIONS, {}),
    "class-annotations": (CLASS_ANNOTATIONS, {}),
}
if sys.version_info >= (3, 15):
    SCRIPTS["lazy-imports"] = LAZY_IMPORTS, {"model.py": LAZY_MODULE, "rates.py": "RATE = 3"}


@pytest.mark.long
@pytest.mark.parametrize(("script", "files"), SCRIPTS.values(), ids=SCRIPTS)
def test_a_script_gives_the_same_answer_and_a_study_reuses_it(same, script, files):
    same(script, files)
    control, first, second = (same.run(executor, script, files) for executor in ("fork", "study", "study"))
    assert (first.stdout, first.warnings) == (control.stdout, ""), first
    assert (second.stdout, second.warnings, second.computed) == (control.stdout, "", 0), second
