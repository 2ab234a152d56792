"""Finds out whether a call's function may evaluate annotations, which decides whether their globals are needed.

The *roots* of a call are the functions, classes and modules that it uses directly. `Reach` searches from them: it calls
a `_visit` method for each item in `_pending`, and `_add_attributes` whenever that queue is empty.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import chain
from types import FunctionType, MethodType, ModuleType
from typing import Any

from ..code.hints import EVALUATORS
from ..code.keys import CACHE
from ..objects.contents import is_own_module
from .reach import Reach, uses_of


def reaches_evaluator(function: Any) -> bool:
    """Return whether the user's code that this function may run names one of the `EVALUATORS`."""
    return _has_evaluator([*_list_code(function)])


class EvaluatorSearch:
    """Remembers the results of `reaches_evaluator` for the calls of one executor."""

    def __init__(self) -> None:
        self._results: dict[frozenset[object], tuple[bool, list[Any]]] = {}  # The roots are kept, so ids stay unique.

    def prepare(self, function: Any, roots: Mapping[object, Any]) -> Callable[[], bool]:
        """Return a function that searches when it is called. It keeps no object of the call alive."""
        return partial(self._look_up, [*_list_code(function)], roots)

    def _look_up(self, code: list[Any], roots: Mapping[object, Any]) -> bool:
        # Two methods of one object have the same roots, and differ only in their first code.
        first_code = code[0].__code__ if type(code[0]) is FunctionType else None
        cache_key = frozenset([*roots, first_code])
        if cache_key not in self._results:
            self._results[cache_key] = _has_evaluator(code), [*roots.values()]
        has_evaluator, _ = self._results[cache_key]
        return has_evaluator


def _has_evaluator(code: list[Any]) -> bool:
    return not EVALUATORS.isdisjoint(_CallReach(code, (), is_rough=True).names)


class _CallReach(Reach):
    """A search that follows a method only if it is special, or if the reached code has its name.

    Many classes have a method such as `from_dict`, which evaluates annotations, and which only the script calls.
    """

    def _visit_class(self, cls: type) -> None:
        if cls.__module__ == "__main__" or is_own_module(cls.__module__):
            self._classes.append(cls)
            self._pending += cls.__bases__

    def _visit_function(self, function: FunctionType) -> None:
        super()._visit_function(function)
        if function.__module__ == "__main__":  # The function may call a method of a global object.
            for name in uses_of(function.__code__).globals:
                self._pending += _list_code(function.__globals__.get(name))

    def _add_attributes(self) -> bool:
        """Queue the methods that the names so far may refer to, too. Return whether anything is left to visit."""
        for name, value in chain.from_iterable(vars(cls).items() for cls in self._classes):
            if name in self.names or name.startswith("__"):
                self._pending += [code for code in _list_code(value) if id(code) not in self._seen]
        return super()._add_attributes()


def _list_code(value: Any) -> Iterator[Any]:
    """Yield the functions, classes and modules behind a value. An object stands for its class."""
    kind = type(value)
    if kind is partial:
        yield from chain.from_iterable(map(_list_code, (value.func, *value.args, *value.keywords.values())))
    elif kind is MethodType:
        yield from (*_list_code(value.__func__), *_list_code(value.__self__))
    elif kind is property:
        yield from _list_code(value.fget)
    elif kind in (classmethod, staticmethod):
        yield from _list_code(value.__func__)
    elif issubclass(kind, (type, ModuleType, FunctionType, CACHE)):
        yield value
    else:
        yield kind
