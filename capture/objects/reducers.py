"""A pickler for the definitions that cloudpickle cannot send, or sends incompletely.

The methods return what `__reduce__` returns: a function, its arguments, and optionally a state, two iterators and a
function that sets the state. NotImplemented leaves an object to the usual pickling.
"""

import builtins
import dataclasses
import functools
import operator
import pickle
import typing
from collections.abc import Callable
from types import CodeType, FunctionType
from typing import Any, Final

import cloudpickle

from ...sources.modules import LAZY, codes_in, resolve_global
from ..code.hints import read_annotations
from ..code.keys import CACHE
from . import definitions
from .bytecode import reduce_code
from .classes import complete_class
from .definitions import Unresolved, is_importable

_PARAMETERS: Final = (typing.TypeVar, typing.ParamSpec, typing.TypeVarTuple)
_SENTINEL: Final[Any] = getattr(builtins, "sentinel", None)  # It exists since Python 3.15.
_DEFINITIONS: Final = (typing.NewType, typing.TypeAliasType, _SENTINEL, *_PARAMETERS)
_BOUND_DISPATCHER: Final = functools._singledispatchmethod_get  # type: ignore[attr-defined]
# Dataclasses compare these objects with `is`, so a copy would not do.
_MARKERS: Final = {id(getattr(dataclasses, name)): name for name in ("MISSING", "KW_ONLY", "_HAS_DEFAULT_FACTORY")}


class Reduced:
    """An object that is unpickled by calling a function."""

    def __init__(self, function: Callable[..., Any], arguments: tuple[Any, ...] = ()) -> None:
        self._reduced = function, arguments

    def __reduce__(self) -> tuple[Any, ...]:
        return self._reduced


class Pickler(cloudpickle.Pickler):  # type: ignore[misc]  # cloudpickle has no types
    """A pickler that also sends type aliases, `NewType`, type parameters, generic functions and lazy annotations."""

    _parameter_owners: dict[int, tuple[Any, int]] = {}  # noqa: RUF012  # the alias and position of type parameters, by `id`

    def reducer_override(self, obj: Any) -> Any:
        """Return how to pickle an object that cloudpickle gets wrong, or NotImplemented for any other object."""
        kind = type(obj)
        if kind is FunctionType or kind is CACHE or issubclass(kind, type):
            _refuse_script_of_child(obj)
        if kind is FunctionType:
            return self._complete_function(obj)
        if issubclass(kind, type):
            return self._complete_class(obj)
        if kind is CodeType:
            return reduce_code(obj)
        if id(obj) in _MARKERS:
            return getattr, (dataclasses, _MARKERS[id(obj)])
        if kind is functools.partialmethod:  # Its `__new__` needs the function.
            return kind, (obj.func,), vars(obj)
        if kind is functools.singledispatchmethod:
            return kind, (obj.func,), {"dispatcher": obj.dispatcher}
        if kind is _BOUND_DISPATCHER:
            return kind, (obj._unbound, obj._obj, obj._cls)
        if kind is typing.ForwardRef:  # It holds all globals of its module.
            options = {"module": obj.__forward_module__, "owner": obj.__owner__, "is_class": obj.__forward_is_class__}
            state = None, {"__extra_names__": obj.__extra_names__}
            return functools.partial(typing.ForwardRef, **options), (obj.__forward_arg__,), state
        # A `NewType`, a type alias, a sentinel or a type parameter is sent by value unless workers can import it.
        if kind in _DEFINITIONS and not is_importable(obj):
            return self._reduce_definition(obj)
        return NotImplemented

    def _dynamic_function_reduce(self, function: FunctionType) -> Any:
        """Reduce a function by value, without its failed lazy imports."""
        # Complete the lazy imports that the function uses. LAZY is the type of their placeholders, from Python 3.15.
        if LAZY:
            for name in [global_name for code in codes_in(function.__code__) for global_name in code.co_names]:
                resolve_global(function.__globals__, name)

        reduced = super()._dynamic_function_reduce(function)
        if LAZY:  # An import that fails matters only if the call uses it.
            slots = _get_slots(reduced)
            slots["__globals__"] = {
                name: value for name, value in slots["__globals__"].items() if type(value) is not LAZY
            }
        return reduced

    def _reduce_definition(self, obj: Any) -> Any:
        """Return how to pickle a `NewType`, a sentinel, a type alias or a type parameter by value.

        `definitions.define` creates each definition only once for its key, because they are compared by identity.
        """
        if type(obj) is typing.NewType:
            arguments = definitions.key_of(obj), typing.NewType, obj.__name__, obj.__supertype__
            return definitions.define, arguments, vars(obj)
        if type(obj) is _SENTINEL:
            make = functools.partial(obj.__class__, repr=repr(obj))
            return definitions.define, (definitions.key_of(obj), make, obj.__name__)
        if type(obj) is typing.TypeAliasType:
            self._parameter_owners = self._parameter_owners | {
                id(parameter): (obj, index) for index, parameter in enumerate(obj.__type_params__)
            }
            return _reduce_statement(obj, *definitions.alias_source(obj), definitions.run_statement)

        # What remains is a type parameter. If an alias owns it, it is fetched from that alias.
        if id(obj) in self._parameter_owners:
            alias, position = self._parameter_owners[id(obj)]
            return operator.getitem, (Reduced(getattr, (alias, "__type_params__")), position)

        # A bound that must stay lazy needs a `type` statement, so the parameter is taken from a dummy alias.
        values: list[Any] = []
        source = definitions.parameter_source(obj, values)
        if obj.__module__ == "typing" and any(map(_must_be_lazy, values)):
            return _reduce_statement(obj, f"type _[{source}] = None", values, definitions.run_parameter)
        return _reduce_parameter(obj)

    def _complete_class(self, cls: type) -> Any:
        """Return cloudpickle's reduction of a class, with the slots, aliases and annotations that it loses."""
        reduced = super().reducer_override(cls)
        if reduced is NotImplemented or len(reduced) < 6:  # The class is not pickled by value.
            return reduced

        body = reduced[1][3]  # the dictionary from which the class is created
        attributes = reduced[2][0]  # the attributes that are set afterwards
        complete_class(cls, body, attributes)
        if annotations := read_annotations(cls):  # cloudpickle sends lazy annotations only if they have been evaluated.
            for name in ("__annotate_func__", "__annotations_cache__", "__classdictcell__"):
                attributes.pop(name, None)
            attributes["__annotations__"] = annotations
        return reduced

    def _complete_function(self, function: Any) -> Any:
        """Return how to pickle a function, including the implementations of `singledispatch` and type parameters.

        Return NotImplemented if the function is pickled by name.
        """
        try:
            reduced = super().reducer_override(function)
        except Exception:  # cloudpickle evaluates the annotations. Any other error is raised again for the copy.
            reduced = super().reducer_override(_with_forward_references(function))
        if reduced is NotImplemented:
            return reduced

        # A `singledispatch` function is built again from the function that it wraps, and then gets its implementations.
        if definitions.is_dispatcher(function):
            state = definitions.dispatcher_state(function)
            return functools.singledispatch, (function.__wrapped__,), state, None, None, definitions.set_dispatcher
        if parameters := function.__type_params__:
            _get_slots(reduced)["__type_params__"] = parameters  # cloudpickle sets these items as attributes.
        return reduced


def _refuse_script_of_child(definition: Any) -> None:
    """Raise PicklingError for a global function or class of the script, in a process that multiprocessing has spawned.

    There the script has a name that no worker can import, and its module holds only a copy of its globals.
    """
    if getattr(definition, "__module__", None) == "__mp_main__" and is_importable(definition):
        raise pickle.PicklingError(
            f"{definition.__qualname__} is defined in the script, and this process is a child of multiprocessing: "
            f"move it into a module, and write `from model import {definition.__qualname__.partition('.')[0]}`"
        )


def _get_slots(reduced: tuple[Any, ...]) -> dict[str, Any]:
    """Return the special attributes, such as `__globals__`, in cloudpickle's reduction of a function."""
    state = reduced[2]
    slots: dict[str, Any] = state[1]
    return slots


def _reduce_statement(obj: Any, source: str, values: list[Any], run: Callable[..., Any]) -> tuple[Any, ...]:
    """Pickle a definition first and its lazy values afterwards, because they may refer to the definition."""
    key = definitions.key_of(obj)
    lazy_values = Reduced(definitions.define, (f"values of {key}", list))
    arguments = key, run, source, obj.__module__, lazy_values
    return definitions.define, arguments, (lazy_values, values), None, None, definitions.set_values


def _reduce_parameter(parameter: Any) -> tuple[Any, ...]:
    """Pickle a type parameter with all its options. cloudpickle's registry preserves its identity."""
    # Collect the keyword arguments that create the same parameter. A `TypeVarTuple` has no bound and no variance.
    options = {}
    if type(parameter) is not typing.TypeVarTuple:
        for name in ("bound", "covariant", "contravariant", "infer_variance"):
            if value := getattr(parameter, f"__{name}__", None):
                options[name] = value
    if parameter.has_default():
        options["default"] = parameter.__default__

    # The stand-in creates a new parameter when it is unpickled. The registry returns an earlier one with the same id.
    arguments = parameter.__name__, *getattr(parameter, "__constraints__", ())
    stand_in = Reduced(functools.partial(parameter.__class__, **options), arguments)
    registry = cloudpickle.cloudpickle
    state = None, {"__module__": parameter.__module__}
    return registry._lookup_class_or_track, (registry._get_or_create_tracker_id(parameter), stand_in), state


def _must_be_lazy(value: Any) -> bool:
    """Return whether a bound is unresolved, or may need its own type parameter, as in `class Node[T: Node]`."""
    if isinstance(value, type):
        # A class may need it if the class or one of its bases has type parameters with bounds or defaults.
        bounds_and_defaults: list[Any] = []
        if value.__module__ != "builtins":
            for parameter in vars(value).get("__type_params__", ()):
                definitions.parameter_source(parameter, bounds_and_defaults)  # This fills the list.
        bases = vars(value).get("__orig_bases__", value.__bases__)
        return bool(bounds_and_defaults) or any(map(_must_be_lazy, bases))

    if isinstance(value, Unresolved):
        return True
    if type(value) is list:
        return any(map(_must_be_lazy, value))
    origin_and_arguments = filter(None, (typing.get_origin(value), *typing.get_args(value)))  # of a generic alias
    return any(map(_must_be_lazy, origin_and_arguments))


def _with_forward_references(function: FunctionType) -> FunctionType:
    """Return a copy of a function whose annotations have forward references for the names that are not defined."""
    copy = FunctionType(function.__code__, function.__globals__, None, function.__defaults__, function.__closure__)
    for name in ("__name__", "__qualname__", "__module__", "__doc__", "__kwdefaults__", "__dict__"):
        setattr(copy, name, getattr(function, name))
    copy.__annotations__ = read_annotations(function)
    return copy
