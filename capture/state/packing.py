"""Pickles one value of a module, without the parts that a worker has itself.

Such a part leaves a *gap* in the pickle. It is either the object of another *key*, which is the name of a module with
the attributes that lead to a value, or it belongs to this process, like a lock.
"""

import io
import logging
import pickle
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import singledispatch
from pkgutil import resolve_name
from types import FunctionType
from typing import Any, Final

from ...sources.modules import attributes_of
from ..code.constants import global_generator
from ..code.keys import CACHE
from ..objects import unpickling
from ..objects.contents import (
    Contents,
    dispatch_table,
    has_chosen_seed,
    is_generator,
    is_importable,
    is_own_module,
    key_by_name,
)
from ..objects.pickling import Findings, Pickled, _Pickler, as_view, with_own_globals
from ..objects.reducers import Reduced

_STREAMS: Final = ("stdin", "stdout", "stderr")
_LOCKS: Final[dict[type, Callable[[], object]]] = {
    type(make()): make for make in (threading.Lock, threading.RLock, threading.local, threading.Condition)
}


def pickled(contents: Contents, findings: Findings) -> Pickled:
    """Pickle a value. Raises any exception of its pickling methods.

    The persistent id of another key's object is that key. For an object that belongs to this process, it is a list of
    its `id`, the name of its type and, if another object can take its place, the pickle of that substitute.
    """
    has_gaps = contents.references or contents.process_objects
    pickler_class = _WithGaps if has_gaps else _ValuePickler
    return pickler_class(contents, findings).pickled(contents.value)


class _ValuePickler(_Pickler):
    def __init__(self, contents: Contents, findings: Findings) -> None:
        super().__init__(findings, io.BytesIO())
        self._contents = contents

    def reducer_override(self, obj: Any) -> Any:
        """Return how to pickle an object in the module's value. The value itself is never pickled by its own name.

        A pickle by name would give the worker its own object, instead of the program's.
        """
        is_whole = obj is self._contents.value  # whether this is the value itself, and not one of its parts
        # A function with an `lru_cache` (the type CACHE) is wrapped again in the worker.
        if type(obj) is CACHE and is_whole and (key_by_name(obj) is None or is_own_module(obj.__module__)):
            return unpickling.cached, (obj.__wrapped__, *obj.cache_parameters().values())
        # A NumPy view of another array in the value is rebuilt as a view, so that both still share their memory.
        if self._contents.arrays and (view := as_view(obj, self._contents.arrays)) is not obj:
            return view.__reduce__()
        if type(obj) is not FunctionType:
            return super().reducer_override(obj)
        return self._reduce_value_function(obj, is_whole)

    def _reduce_value_function(self, obj: FunctionType, is_whole: bool) -> Any:
        """Return how to pickle a function. `is_whole` says that it is the value itself, and not one of its parts."""
        # A function that can be found by its name is pickled as usual, unless that name is the one being sent.
        name = key_by_name(obj)
        module = str(obj.__globals__.get("__name__"))
        if name is not None and not (is_whole and name == self._contents.key):
            return super().reducer_override(obj)
        if (table := dispatch_table(obj)) is not None and is_whole:  # a `singledispatch` function
            return _dispatcher, (dict(table),)

        if module == "__main__":  # A function that `functools.wraps` has renamed would be pickled by that name.
            return self._of_script(obj, self._dynamic_function_reduce(obj))
        # The function is pickled by value. If the worker can import its module, it uses that module's globals.
        is_of_module = attributes_of(sys.modules.get(module)) is obj.__globals__
        if is_of_module and (is_importable(module) or not is_own_module(module)):
            return with_own_globals(obj)
        return self._dynamic_function_reduce(obj)


class _WithGaps(_ValuePickler):
    def persistent_id(self, obj: Any) -> Any:
        if id(obj) in self._contents.process_objects and not isinstance(obj, logging.Logger):
            return [id(obj), type(obj).__qualname__, _substitute(obj)]
        return self._contents.references.get(id(obj))


def _dispatcher(table: dict[type, Any]) -> Any:
    """Rebuild a `singledispatch` function from its implementations. Stored pickles name this function."""
    function = singledispatch(table[object])
    for cls, implementation in table.items():
        function.register(cls, implementation)
    return function


def _substitute(value: Any) -> bytes | None:
    """Return the pickle of an object that can stand in for `value` in another process, or None if there is none.

    A lock becomes a new lock. A standard stream or a library's global random generator becomes that process's own. Any
    other generator is copied, or created again if it has no seed or cannot be pickled.
    """
    if type(value) in _LOCKS:
        return pickle.dumps(Reduced(_LOCKS[type(value)], ()))
    if name := global_generator(value) or _name_of_stream(value):
        return pickle.dumps(Reduced(resolve_name, (name,)))
    if not is_generator(value):
        return None

    # Copies of a generator without a seed would repeat each other, unlike those that each worker creates.
    substitute = value
    if has_chosen_seed(value) is False:
        substitute = Reduced(sys.modules["numpy.random"].default_rng, ())
    with suppress(Exception):  # `SystemRandom` has no state.
        return pickle.dumps(substitute)
    return pickle.dumps(Reduced(type(value), ()))


def _name_of_stream(value: object) -> str | None:
    """Return a name such as "sys:stdout" for a standard stream, and None for any other value."""
    return next((f"sys:{stream}" for stream in _STREAMS if getattr(sys, stream) is value), None)
