"""The classes and types of a script keep their identity in results, even in results that an earlier run has stored."""

import pickle

import pytest

import penstock
from penstock.capture.objects import unpickling

pytestmark = pytest.mark.slow


@pytest.mark.long
def test_a_new_type_and_a_generic_function_count_as_code(study):
    script = """
        from functools import singledispatch, singledispatchmethod
        from typing import NamedTuple, NewType, Optional, ParamSpec

        Kelvin, P = NewType("Kelvin", float), ParamSpec("P")

        class Cell(NamedTuple):
            other: Optional["Cell"] = None

            @singledispatchmethod
            def grow(self, amount): return 0

            @grow.register
            def _(self, amount: int): return amount + 1

        @singledispatch
        def size(value): return sum(map(size, value))

        @size.register
        def _(value: int): return 2 * value

        def work(x, unit):
            return Kelvin, unit is Kelvin, Kelvin.__supertype__, size([x, [1]]), Cell().grow(x), str(P)

        with Pool() as pool:
            print([(unit is Kelvin, others) for unit, *others in pool.map(work, range(3), [Kelvin] * 3)])
    """
    study.start(script)
    for old, new in [("float", "int"), ("2 * value", "3 * value"), ("amount + 1", "amount + 2")]:
        study.edit(old, new)
        study.check(computed=3)


@pytest.mark.long
def test_stored_results_get_the_local_classes_that_their_calls_use(study):
    script = """
        def model(factor):
            class Model:
                def size(self): return factor
            return Model

        def build(cls):
            return cls()

        def main():
            class Fit(Exception):
                pass

            models = [model(2), model(3)]
            with Pool() as pool:
                print(type(pool.submit(lambda: Fit()).result()) is Fit)
                print([(type(it) is cls, it.size()) for it, cls in zip(pool.map(build, models), models)])

        main()
        main()
    """
    study.create(script)
    for computed in (3, 0):
        output = study.compare()
        assert output.computed == computed
        assert "was called again with the same arguments" in output.warnings


@pytest.mark.long
def test_a_result_of_a_version_finds_its_class_by_name(study):
    script = """
        from collections import namedtuple

        Point = namedtuple("Position", "x")

        def work(x):
            return Point(x)

        with Pool(version="1") as pool:
            print([type(each) is Point for each in pool.map(work, range(3))])
    """
    study.start(script)


@pytest.mark.quick
@pytest.mark.parametrize("key", ["0123456789abcdef", "0123456789abcdef  __main__:Gone"])
def test_a_result_whose_class_is_unknown_says_how_to_compute_it_again(key):
    class Stored:
        def __reduce__(self):
            return unpickling.class_of, (key,)

    with pytest.raises(penstock.NotFound, match="reuse=False"):
        pickle.loads(pickle.dumps(Stored()))
