"""Pickles the function or the arguments of a call, in a form that the module `unpickling` loads.

This adds two things to cloudpickle. Functions of `__main__` share one namespace in a worker process, and each global
travels with a fingerprint, so that the worker sets it only when the program has changed it. And large values are kept
apart from the rest of the pickle, so that they can be stored once for many calls.

The code relies on the tuples that cloudpickle's reducers return for functions and classes, which are not public.

"The script" is the module `__main__`. A "stand-in" is a `Reduced(function, arguments)`, which unpickles as the result
of that call. The "key" of an imported object is its module and the attributes that lead to it. The "state" is the
globals of the program's own modules, which is sent apart from calls, starting at the "roots" that pickling has found.

To "reduce" an object is to return how to pickle it, as `__reduce__` does: a function, its arguments, and optionally a
state, two iterators, and a function that sets the state. NotImplemented leaves the object to the usual pickling.
"""

import dis
import functools
import io
import operator
import os
import pickle
import pkgutil
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from enum import Enum
from hashlib import sha256
from importlib import import_module
from types import BuiltinFunctionType, CellType, CodeType, FunctionType, ModuleType, SimpleNamespace
from typing import Any, Final, NamedTuple

from ...common.library_values import get_loaded_class
from ...common.system.file_system import identify_disk
from ...protocol.large_values import LARGE_BYTES
from ...protocol.markers import MISPLACED, BaseHandle, is_task
from ...sources.modules import attributes_of, codes_in
from ..code.constants import ATOMS, LOOK_UPS, find_query_variables, global_generator, names_in_strings
from ..code.hints import find_hinted_globals
from ..code.keys import CACHE, Key, has_identity
from ..code.statements import home_of
from ..code.surroundings import imports_of
from . import definitions, reducers, unpickling
from .bytecode import reduce_code
from .contents import has_chosen_seed, is_generator, is_importable
from .generators import is_unseeded
from .imported import digest_of_imported, own_or_copy, version_of_part
from .reducers import Reduced

MAPPED_BYTES_MAX: Final = 256 << 20  # for a larger `numpy.memmap`, only the file name is sent, and not the contents
LONG: Final = 64  # a container with at least this many items is pickled on its own to measure its size
TRIES_MAX: Final = 1_000  # at most this many containers of one call are pickled on their own to measure their size
_CONTAINERS: Final = frozenset({list, tuple, dict, set, frozenset})
_ATOMS: Final = frozenset({type(None), bool, int, float, complex})
# Objects of these types are immutable or pickled by reference, so copying one into two pickles is harmless.
_UNCHANGING: Final = (str, bytes, tuple, frozenset, type, Enum, ModuleType, CodeType, FunctionType, BuiltinFunctionType)


class Pickled(NamedTuple):
    """A pickle, its out-of-band buffers, and the pickles of the large containers to which it refers."""

    data: bytes
    buffers: list[memoryview]
    parts: list[Pickled]

    @property
    def is_large(self) -> bool:
        return bool(self.buffers or self.parts) or len(self.data) >= LARGE_BYTES


class Findings:
    """Facts that are collected while a call is pickled: whether it contains bytecode, and which modules it refers to.

    If `sends_mapped` is true, the contents of a `numpy.memmap` are sent, in case the pool cannot see its file. If
    `writes_mapped` is true, the call may write to that file, as in joblib. If `sends_state` is true, the workers get
    the state of the program's modules, so an object of a module can travel by its name.
    """

    def __init__(self, sends_mapped: bool = True, writes_mapped: bool = False, sends_state: bool = False) -> None:
        self.sends_state = sends_state
        self.is_of_globals = False  # true while a function is pickled
        self.is_of_arguments = False  # true while the arguments of a call are pickled
        # The functions, classes, modules and keys of imported objects in the call. Closures of one code count once.
        self.roots: dict[object, Any] = {}
        self.imports_tasks = False  # true if a copy of the globals of a task could not be pickled
        self.sends_mapped = sends_mapped
        self.writes_mapped = writes_mapped
        self.argument_ids: Collection[int] = ()  # the ids of the arguments in the pickle that is being made
        self.reseeded: set[int] = set()  # the ids of the generators that workers seed again
        self.evaluates_hints: Callable[[], bool] = lambda: False  # whether the function may evaluate annotations
        self._sent: set[str] = set()  # the globals that travel with the call, or that `collect_hinted` has tried
        self.has_code = False  # true if the pickle contains bytecode
        self.copies_generator = False  # true if the call has a random generator, except an argument with a known seed
        self.modules: set[str] = set()  # the names of the modules that the call refers to
        self.main = vars(sys.modules["__main__"])  # the globals of the script
        # maps the `id` of a value to the mutable globals nested in that value, by name
        self._nested_globals: dict[int, dict[str, Any]] = {}
        # maps the `id` of a value to the value, which is thus kept alive, and its fingerprint
        self._fingerprints: dict[int, tuple[object, bytes]] = {}
        self._is_trying = False  # true for the trial of `_find_computed_globals`, which must not start another trial
        self._imported: dict[int, Reduced] = {}  # the results of `replace_imported`, by the `id` of the value

    def fingerprint(self, value: object) -> bytes:
        """Return a hash or other short bytes that change whenever `value` changes.

        A function's globals are not included. This also records in `_nested_globals` which mutable globals of the
        script are nested in the value.
        """
        is_large_int = type(value) is int and value.bit_length() >= 64
        if type(value) in _ATOMS and not is_large_int:
            return repr(value).encode()
        if type(value) is ModuleType:
            return value.__name__.encode()

        if id(value) not in self._fingerprints:
            pickler = _Fingerprinter(self)
            self._fingerprints[id(value)] = value, pickler.digest(value)
            # A tuple cannot change, but it may contain a mutable global.
            if not isinstance(value, _UNCHANGING) or isinstance(value, tuple):
                memo = pickler.memo.copy()  # The memo has the id of every object that was pickled as part of the value.
                self._nested_globals[id(value)] = {
                    name: variable
                    for name, variable in self.main.copy().items()
                    if id(variable) in memo and not isinstance(variable, _UNCHANGING)
                }

        _, fingerprint = self._fingerprints[id(value)]
        return fingerprint

    def globals_of(self, function: FunctionType, used: dict[str, Any]) -> tuple[dict[str, Any], dict[str, bytes]]:
        """Return the globals to send with a function of `__main__`, and a fingerprint (a hash) of each global.

        The result has the globals in `used`. It also has globals that are nested inside them, whose identity must be
        preserved, and globals that are named in a string, as in `frame.query("x > @LIMIT")`.
        """
        variables = self._complete_globals(function, used)
        self.reseeded.update(id(variable) for variable in variables.values() if self.reseeds(variable))

        # Replace imported objects and NumPy views with stand-ins.
        bases = [*self.main.values()]
        variables = {name: self.replace_imported(as_view(value, bases)) for name, value in variables.items()}

        # Add the globals that are nested in the values, which `fingerprint` finds.
        for name, value in [*variables.items()]:
            try:
                self.fingerprint(value)
            except Exception as error:  # pickling runs user code, which can raise anything
                remedy = f"move {name} into a module that the script imports, or create it in an initializer"
                raise pickle.PicklingError(f"{function.__name__} uses the global {name}: {error}; {remedy}") from error
            for nested_name, nested_value in self._nested_globals.get(id(value), {}).items():
                variables[nested_name] = self.replace_imported(nested_value)

        # Unseeded random generators are wrapped, so that each worker seeds its copy.
        fingerprints = {name: self.fingerprint(value) for name, value in variables.items()}
        reseeded = {name: _reseed_on_load(variable) for name, variable in variables.items() if self.reseeds(variable)}
        self._sent.update(variables)
        return variables | reseeded, fingerprints

    def _complete_globals(self, function: FunctionType, used: dict[str, Any]) -> dict[str, Any]:
        """Return `used` with the globals that cloudpickle misses: in class bodies, in strings and by computed names."""
        variables = dict(used)
        for name in _names_in_classes(function.__code__):
            if name in self.main:
                variables[name] = self.main[name]

        for name in names_in_strings(function.__code__) | _names_in_queries(function, variables):
            with suppress(Exception):  # The word may not name a global that can be pickled.
                self.fingerprint(self.main[name])
                variables[name] = self.main[name]

        variables |= self._find_computed_globals(function.__code__)
        return variables

    def collect_hinted(self) -> list[Reduced]:
        """Return stand-ins that set the globals which string annotations name, if the call may evaluate them."""
        stand_ins = list[Reduced]()
        names = self._list_hinted() - self._sent
        if not names or not self.evaluates_hints():
            return stand_ins

        # A global that is sent may have annotations of its own, which name further globals.
        while names:
            name = min(names)
            self._sent.add(name)
            # The call may never evaluate this annotation. If it does, the worker raises a NameError.
            if (trial := try_dump(self.main[name], self.sends_state)) is not None:
                value = self.replace_imported(self.main[name])
                stand_ins.append(Reduced(unpickling.keep, (name, self.fingerprint(value), value)))
                names |= trial._list_hinted()
            names -= self._sent
        return stand_ins

    def _list_hinted(self) -> set[str]:
        return {
            name for root in self.roots.values() if issubclass(type(root), type) for name in find_hinted_globals(root)
        }

    def reseeds(self, value: Any) -> bool:
        """Return whether each worker gives this global a seed of its own."""
        return is_generator(value) and id(value) not in self.argument_ids and is_unseeded(value)

    def _find_computed_globals(self, code: CodeType) -> dict[str, Any]:
        """Return the script's definitions and constants if a function may look them up by a computed name.

        Such a function uses `globals()` or `sys.modules[__name__]`. The result is empty for any other function, and if
        the state is not sent.
        """
        names = {name for inner_code in codes_in(code) for name in inner_code.co_names}
        computes_names = "globals" in names or {"modules", "__name__"} <= names
        if not computes_names or not self.sends_state or self._is_trying:
            return {}

        # Take the public globals that a copy can replace, and that pass a trial pickling.
        variables = {}
        # The trial has findings of its own, so that it leaves no trace in the findings of the call.
        trial = Findings(sends_state=True)
        trial._is_trying = True
        for name, value in self.main.copy().items():
            if not name.startswith("_") and not has_identity(value) and not isinstance(value, ModuleType):
                with suppress(Exception):  # Another function may use a global that cannot be pickled.
                    dump(value, trial)
                    variables[name] = value
        return variables

    def replace_imported(self, value: Any) -> Any:
        """Return a stand-in that unpickles as the worker's own object if the script has imported `value`.

        Otherwise return `value`. Without `sends_state`, the worker uses a copy if its own object differs.
        """
        if not has_identity(value):  # A copy does just as well.
            return value
        key = home_of(value)  # from where the script has imported it
        if key is None:
            return value

        if id(value) not in self._imported:
            self._imported[id(value)] = self._make_imported_stand_in(value, key)
        return self._imported[id(value)]

    def _make_imported_stand_in(self, value: Any, key: Key) -> Reduced:
        """Return the stand-in for an imported object.

        Either a copy and its digest travel too, which the worker compares with its own object, or the key becomes a
        root of the state.
        """
        module = key[0]
        digest = None
        if not self.sends_state and module != "sys":
            with suppress(Exception):  # An object that cannot be pickled can only be the worker's own.
                digest = digest_of_imported(key, self.fingerprint(value), value)

        if digest is None:
            self.roots[key] = key
            copy = None
        else:
            copy = value
        arguments = copy, key, digest, version_of_part(key, value)
        return Reduced(own_or_copy, (arguments,))


def as_view(value: Any, candidates: Iterable[Any]) -> Any:
    """Return a stand-in that unpickles as a view if `value` is a NumPy view of one of the other values."""
    array_class = get_loaded_class("numpy", "ndarray")
    if type(value) is not array_class or value.base is None:
        return value
    if not any(value.base is candidate for candidate in candidates):
        return value
    base = value.base
    if type(base) is not array_class or base.dtype.hasobject or not base.flags.c_contiguous:
        return value

    offset_bytes = value.ctypes.data - base.ctypes.data
    return Reduced(array_class, (value.shape, value.dtype, base, offset_bytes, value.strides))


def dump_function(function: Any, findings: Findings) -> Pickled:
    """Pickle a function. If that fails, try again with references to the tasks in it."""
    with suppress(Exception):  # Pickling runs user code, which can raise anything. The second attempt raises it too.
        return _dump_function(function, findings)
    findings.imports_tasks = True
    return _dump_function(function, findings)


def _reduce_task_function(function: Any, findings: Findings) -> tuple[Any, ...] | None:
    """Return how a worker imports the function of a task, or None to pickle `function` as usual.

    A task hides its function from pickle. If the worker does not get the state of the task's module, the function
    travels with a copy of its globals, unless those cannot be pickled.
    """
    module = str(function.__module__)
    name = str(getattr(function, "__qualname__", ""))
    module_globals = attributes_of(sys.modules.get(module))
    if module_globals is findings.main:
        return None
    task = module_globals.get(name)
    if not is_task(task) or getattr(task, "function", None) is not function:
        return None

    # Without the module's state, importing is only the second attempt, after a copy of the globals has failed.
    gets_state = findings.sends_state and is_importable(module)
    if not gets_state and not findings.imports_tasks:
        return None

    findings.modules.add(module)
    return pkgutil.resolve_name, (f"{module}:{name}.function",)


def _dump_function(function: Any, findings: Findings) -> Pickled:
    """Pickle a function. If the function is a global of `__main__`, unpickling makes it a global in the worker too."""
    inner = function
    bound_arguments = []
    if isinstance(function, functools.partial):
        inner = function.func
        bound_arguments = [*function.args, *function.keywords.values()]

    # While the function is pickled, `findings` says that the objects are its globals, and which of them are arguments.
    findings.argument_ids = [*map(id, bound_arguments)]
    findings.is_of_globals = True

    # Behave like a forked worker: writes to a global `numpy.memmap` reach its file, but writes to a memmap that is
    # passed as an argument do not.
    previous_writes_mapped = findings.writes_mapped
    if isinstance(inner, FunctionType) and not any(map(_is_mapped, bound_arguments)):
        findings.writes_mapped = True

    try:
        # Wrap a global of the script in a stand-in that stores it under its name in the worker.
        name = getattr(function, "__qualname__", None)
        if isinstance(name, str) and findings.main.get(name) is function:
            function = Reduced(unpickling.keep, (name, findings.fingerprint(function), function))
        return _dump_with_hints(function, findings)
    finally:
        findings.writes_mapped = previous_writes_mapped
        findings.is_of_globals = False


def dump_atoms(args: Sequence[Any], kwargs: Mapping[str, Any]) -> Pickled | None:
    """Pickle a call's arguments quickly if they are few and are all numbers or None. Otherwise return None."""
    if len(args) >= LONG or not _ATOMS.issuperset(map(type, (*args, *kwargs.values()))):
        return None
    return Pickled(pickle.dumps((args, kwargs), pickle.HIGHEST_PROTOCOL), [], [])


def dump_arguments(args: Sequence[Any], kwargs: Mapping[str, Any], findings: Findings) -> Pickled:
    """Pickle the arguments of a call. Each large argument is pickled separately."""
    findings.is_of_arguments = True
    findings.argument_ids = [*map(id, (*args, *kwargs.values()))]
    try:
        return _dump_with_hints((args, kwargs), findings, [*args, *kwargs.values()])
    finally:
        findings.is_of_arguments = False


def try_dump(value: object, sends_state: bool) -> Findings | None:
    """Return the findings of pickling a global of the script, or None if it cannot be pickled."""
    trial = Findings(sends_state=sends_state)
    with suppress(Exception):  # Pickling runs user code, which can raise anything.
        value = trial.replace_imported(value)
        trial.fingerprint(value)
        dump(value, trial)
        return trial
    return None


def _dump_with_hints(value: object, findings: Findings, apart: Collection[object] = ()) -> Pickled:
    """Pickle a value. If its annotations need further globals, pickle it again with these globals behind it."""
    pickled = dump(value, findings, apart)
    if hinted := findings.collect_hinted():
        # Loading the tuple sets the globals, and its first item is the value.
        return dump(Reduced(operator.getitem, ((value, *hinted), 0)), findings, apart)
    return pickled


def dump(value: object, findings: Findings, apart: Collection[object] = ()) -> Pickled:
    """Pickle a value.

    Each large container in it is pickled separately, and so is each large object listed in `apart`.
    """
    # Most values are small, so try a plain pickle first. It stops as soon as it gets too long.
    try:
        return _Pickler(findings, _SmallFile()).pickled(value)
    except _TooLong:
        pass
    # Split off the large parts. If they share mutable objects with the rest, make one large pickle instead.
    try:
        return _Splitter(findings, {*map(id, apart)}).pickled(value)
    except _Entangled:
        return _Pickler(findings, io.BytesIO()).pickled(value)


def dump_result(value: object) -> list[Any]:
    """Pickle a result or an exception in a worker process, and return the pieces. Large arrays are not copied.

    Classes that came from the submitting program are pickled by reference, so that the program gets its own classes
    back.
    """
    pieces: list[Any] = []
    _ResultPickler(_Writer(pieces.append)).dump(value)
    if len(pieces) == 1:
        return pieces
    # The pickler writes a large array as a separate piece, a `PickleBuffer`. `raw` gives a view of its bytes.
    return [piece.raw() if type(piece) is pickle.PickleBuffer else piece for piece in pieces]


class _TooLong(Exception):
    """Raised when a pickle reaches `LARGE_BYTES`.

    The value is then pickled again, with its large containers split off.
    """


class _Entangled(Exception):
    """Raised when a large container shares a mutable object with the rest of the call, and so cannot be split off."""


class _SmallFile(io.BytesIO):
    def write(self, data: Any) -> int:
        if self.tell() + memoryview(data).nbytes >= LARGE_BYTES:
            raise _TooLong
        return super().write(data)


_GLOBALS: Final = Reduced(unpickling.current_globals)


def _reseed_on_load(generator: Any) -> Reduced:
    """Give the worker's copy of a generator fresh entropy, in place, because other globals may refer to it."""
    if hasattr(generator, "bit_generator"):
        get_method = operator.attrgetter("bit_generator.__init__")
    else:
        get_method = operator.attrgetter("seed")

    # Loading this evaluates `(generator, get_method(generator)())[0]`.
    seeding = Reduced(operator.call, (Reduced(get_method, (generator,)),))
    return Reduced(operator.getitem, ((generator, seeding), 0))


class _Pickler(reducers.Pickler):
    """The pickler of calls. It keeps large buffers apart, and records in `findings` what the call refers to."""

    def __init__(self, findings: Findings, file: Any) -> None:
        buffers: list[memoryview] = []
        super().__init__(file, buffer_callback=functools.partial(_keep_in_band, buffers))
        self._findings = findings
        self._file = file
        self._buffers = buffers
        self._parts: list[Pickled] = []

    def pickled(self, value: object) -> Pickled:
        self.dump(value)
        return Pickled(self._file.getvalue(), self._buffers, self._parts)

    def reducer_override(self, obj: Any) -> Any:
        """Return how to pickle `obj`, as `__reduce__` does, and record in the findings what the call refers to.

        The pickler calls this for each object, except for objects of basic types. NotImplemented means the usual way.
        """
        kind = type(obj)
        findings = self._findings
        if kind is FunctionType:
            findings.roots[id(obj.__code__)] = obj
            return _reduce_task_function(obj, findings) or self._reduce_function(obj)
        if kind is CACHE:
            return self._reduce_cached_function(obj)

        # An object that a function refers to travels by its name if it is a library's shared random generator, or if
        # the script has imported it.
        if findings.is_of_globals and kind is not Reduced:
            if name := global_generator(obj):
                return pkgutil.resolve_name, (name,)
            if findings.sends_state and (imported := findings.replace_imported(obj)) is not obj:
                return imported.__reduce__()

        if issubclass(kind, type):
            findings.roots[id(obj)] = obj
            return self._reduce_class(obj)
        if issubclass(kind, ModuleType):
            return self._reduce_module(obj)
        if kind is CodeType:
            findings.has_code = True
            findings.modules |= imports_of(obj)
            return reduce_code(obj)

        # The handle or future of another call cannot be pickled.
        if issubclass(kind, BaseHandle):
            raise pickle.PicklingError(MISPLACED)
        if kind is Future:
            raise pickle.PicklingError("a future of another kind of executor cannot be sent: pass its result")

        # Record random generators and compiled functions, which are then pickled as usual.
        if is_generator(obj):
            self._record_generator(obj)
        elif kind.__name__ == "CPUDispatcher":  # Numba pickles the function itself.
            findings.roots[id(obj.py_func.__code__)] = obj.py_func

        # The remaining special cases are sentinels made with `object()`, and NumPy arrays.
        if kind is object:
            return unpickling.sentinel, (id(obj),)
        if _is_mapped(obj):
            return _reduce_mapped(obj, findings)
        if findings.is_of_arguments and (writable := _reduce_as_writable(obj)):
            return writable
        return super().reducer_override(obj)

    def _reduce_cached_function(self, cache: Any) -> Any:
        """Return how to pickle a function that is wrapped in `functools.cache`.

        A function of the script travels by value, and gets a new, empty cache in the worker.
        """
        findings = self._findings
        findings.roots[id(cache)] = cache
        if reduced := _reduce_task_function(cache, findings):
            return reduced

        if cache.__module__ == "__main__" or getattr(cache.__wrapped__, "__globals__", None) is findings.main:
            return _reduce_cache(cache)
        return super().reducer_override(cache)

    def _reduce_module(self, module: ModuleType) -> Any:
        """Record that the call refers to a module, and reduce it."""
        self._findings.roots[id(module)] = module
        name = module.__name__
        self._findings.modules.add(name)
        if type(module) is not ModuleType and sys.modules.get(name) is module:  # cloudpickle refuses subclasses.
            return import_module, (name,)
        return super().reducer_override(module)

    def _record_generator(self, generator: Any) -> None:
        """Record that the call copies a random generator, unless it is seeded again or is an argument with a seed."""
        findings = self._findings
        if findings.is_of_globals and id(generator) in findings.reseeded:
            return
        if findings.is_of_arguments and has_chosen_seed(generator):
            return
        findings.copies_generator = True

    def _reduce_function(self, function: FunctionType) -> Any:
        """Reduce a function. One that travels by value shares its globals if it is in the script or beside a task."""
        reduced = super().reducer_override(function)
        if reduced is NotImplemented:  # The function is pickled by its name.
            self._findings.modules.add(function.__module__)
            return reduced

        if self._findings.sends_state and _is_beside_task(function):
            return with_own_globals(function)
        if function.__globals__ is self._findings.main:
            return self._of_script(function, reduced)
        return reduced

    def _of_script(self, function: FunctionType, reduced: tuple[Any, ...]) -> tuple[Any, ...]:
        """Change cloudpickle's reduction of a function of the script, so that it uses the worker's `__main__`.

        The globals leave cloudpickle's state, and `unpickling.set_function` sets those that have changed.
        """
        make, arguments, (attributes, slots), _, _, set_state = reduced
        code, base_globals, *other_arguments = arguments  # `base_globals` has only names such as `__file__`.
        variables, fingerprints = self._findings.globals_of(function, slots["__globals__"])

        defaults = function.__defaults__
        if defaults:
            defaults = (*map(self._findings.replace_imported, defaults),)

        new_slots = {**slots, "__globals__": base_globals, "__defaults__": defaults}
        state = set_state, (attributes, new_slots), variables, fingerprints
        return make, (code, _GLOBALS, *other_arguments), state, None, None, unpickling.set_function

    def _reduce_class(self, cls: type) -> Any:
        """Return how to pickle a class. A class that travels by value is created only once in each worker."""
        reduced = super().reducer_override(cls)
        if reduced is NotImplemented:  # The class is pickled by its name.
            self._findings.modules.add(cls.__module__)
            return reduced
        if len(reduced) < 6:  # Only a class that travels by value has a function that sets its state.
            return reduced

        make, arguments, class_state, _, _, set_state = reduced
        attributes = class_state[0]  # They are set after the class has been created.
        if issubclass(cls, Enum):
            if updates := _make_member_updates(cls):
                attributes["__penstock_members__"] = updates
        elif _has_subclass_hook(cls):
            # `__init_subclass__` runs before the attributes are set, and often registers the class under one of them.
            body = arguments[3]  # the namespace with which the class is created
            body.update({name: value for name, value in attributes.items() if type(value) in ATOMS and name[0] != "_"})

        # The key identifies the class in the worker, and the fingerprint tells it whether the attributes have changed.
        key = unpickling.key_of(cls)
        state = set_state, class_state, key, self._findings.fingerprint(cls)
        # The worker finds or creates the class with `make_class`, and then passes `state` to `set_class`.
        return unpickling.make_class, (key, make, arguments), state, None, None, unpickling.set_class


def _make_member_updates(cls: type[Enum]) -> list[Reduced]:
    """Return stand-ins that restore the attributes which `__init__` has given an enum's members.

    cloudpickle drops these attributes. The names that end in "_" belong to the enum itself.
    """
    attributes_by_member = {
        member: {name: value for name, value in vars(member).items() if name[-1] != "_"}
        for member in cls.__members__.values()
    }
    return [
        Reduced(dict.update, (Reduced(vars, (member,)), attributes))
        for member, attributes in attributes_by_member.items()
        if attributes
    ]


class _Splitter(_Pickler):
    """A pickler that pickles each large container separately.

    It is slow, because `persistent_id` runs for every object.
    """

    def __init__(self, findings: Findings, apart: set[int]) -> None:
        super().__init__(findings, io.BytesIO())
        self._apart = apart
        # Maps the `id` of each measured object to the object and its index in `_parts`. The index is None for a small
        # object.
        self._tried: dict[int, tuple[object, int | None]] = {}
        # the merged pickle memos of the containers that were split off
        self._in_parts: dict[int, tuple[int, object]] = {}

    def pickled(self, value: object) -> Pickled:
        self._tried[id(value)] = value, None
        result = super().pickled(value)
        self._add_memo(self)
        return result

    def persistent_id(self, obj: Any) -> int | None:
        """Pickle a large object separately and return its index in `_parts`, or return None to pickle it in place."""
        kind = type(obj)
        if kind in _CONTAINERS:
            is_long = len(obj) >= LONG
        else:
            is_long = kind in (bytes, str) and len(obj) >= LARGE_BYTES
        if not is_long and id(obj) not in self._apart:
            return None

        # Only pickling an object shows its size. Each candidate is tried once.
        if id(obj) in self._tried:
            _, index = self._tried[id(obj)]
            return index
        if len(self._tried) >= TRIES_MAX:
            return None

        pickler = _Pickler(self._findings, io.BytesIO())
        part = pickler.pickled(obj)
        index = None
        if len(part.data) >= LARGE_BYTES:
            index = len(self._parts)
            self._add_memo(pickler)
            self._parts.append(part)
        self._tried[id(obj)] = obj, index
        return index

    def _add_memo(self, pickler: _Pickler) -> None:
        """Remember the objects that a pickler has written. Raises `_Entangled` if a part shares a mutable one."""
        memo = pickler.memo.copy()
        for key in memo.keys() & self._in_parts.keys():
            _, shared = memo[key]
            if not isinstance(shared, _UNCHANGING) and not type(shared).__module__.startswith("numpy.dtypes"):
                raise _Entangled
        self._in_parts |= memo


class _Fingerprinter(_Pickler):
    """A pickler that only hashes what it writes. It leaves out the globals of the script's functions."""

    def __init__(self, findings: Findings) -> None:
        self._hash = sha256()
        super().__init__(findings, _Writer(self._hash.update))

    def digest(self, value: object) -> bytes:
        self.dump(value)
        for buffer in self._buffers:
            self._hash.update(buffer)
        return self._hash.digest()[:12]

    def _reduce_function(self, function: FunctionType) -> Any:
        if function.__globals__ is not self._findings.main:
            return reducers.Pickler.reducer_override(self, function)
        state = function.__defaults__, function.__kwdefaults__, [*_read_cells(function.__closure__)], vars(function)
        return list, (function.__code__,), state

    def _reduce_class(self, cls: type) -> Any:
        return reducers.Pickler.reducer_override(self, cls)


class _Writer(NamedTuple):
    write: Callable[[Any], object]


def _reduce_cache(cache: Any) -> tuple[Any, ...]:
    parameters = cache.cache_parameters()
    return unpickling.cached, (cache.__wrapped__, parameters["maxsize"], parameters["typed"])


class _ResultPickler(reducers.Pickler):
    def reducer_override(self, obj: Any) -> Any:
        if issubclass(type(obj), type) and (key := unpickling.received_key(obj)) is not None:
            return unpickling.class_of, (key,)
        if type(obj) is CACHE and obj.__module__ == "__main__":
            return _reduce_cache(obj)
        return _reduce_as_writable(obj) or super().reducer_override(obj)

    def _reduce_definition(self, obj: Any) -> Any:
        keys = [key for key, definition in unpickling.received_definitions().items() if definition is obj]
        if keys:
            return definitions.definition_of, (keys[0],)
        return super()._reduce_definition(obj)


def with_own_globals(function: FunctionType) -> tuple[Any, ...]:
    """Pickle a function by value, so that it uses the globals of the worker's own copy of its module."""
    names = "__name__", "__qualname__", "__module__", "__doc__", "__defaults__", "__kwdefaults__", "__dict__"
    cells = [*_read_cells(function.__closure__)]
    state = {name: getattr(function, name) for name in names}, cells
    arguments = function.__code__, function.__globals__["__name__"], len(cells)
    return unpickling.make_function, arguments, state, None, None, unpickling.fill_function


def _has_subclass_hook(cls: type) -> bool:
    """Return whether a class inherits an `__init_subclass__` that the user has written."""
    bases = (base for base in cls.__mro__[1:] if "__init_subclass__" in vars(base))
    return any(base.__module__ == "__main__" or is_importable(base.__module__) for base in bases)


def _is_beside_task(function: FunctionType) -> bool:
    """Return whether a function belongs to a module with tasks. It must see what an initializer has set there."""
    module = str(function.__globals__.get("__name__"))
    is_of_module = is_importable(module) and attributes_of(sys.modules[module]) is function.__globals__
    if not is_of_module:
        return False

    classes_of_globals = {*map(type, [*function.__globals__.values()])}
    return any(hasattr(cls, "_job_spec") for cls in classes_of_globals)  # `Task` has that method.


def _keep_in_band(buffers: list[memoryview], buffer: pickle.PickleBuffer) -> bool:
    """Return whether a buffer is small enough to stay in the pickle. Otherwise add it to `buffers`."""
    raw = buffer.raw()
    if raw.nbytes >= LARGE_BYTES:
        buffers.append(raw)
    return raw.nbytes < LARGE_BYTES


def _names_in_queries(function: FunctionType, used: dict[str, Any]) -> set[str]:
    """Return the variables that a function's queries refer to, for queries in its globals, defaults and closure."""
    if not any(LOOK_UPS.intersection(code.co_names) for code in codes_in(function.__code__)):
        return set()
    values: list[Any] = [*used.values(), function.__defaults__, function.__kwdefaults__]
    values += _read_cells(function.__closure__)

    names = find_query_variables(values)
    inner_names = []
    for value in values:
        if type(value) is dict:
            inner_names.append(find_query_variables(value.values()))
        elif type(value) in _CONTAINERS:
            inner_names.append(find_query_variables(value))
    return names.union(*inner_names)


def _read_cells(cells: tuple[CellType, ...] | None) -> Iterator[object]:
    for cell in cells or ():
        try:
            yield cell.cell_contents
        except ValueError:  # the closure variable has not been assigned yet
            yield None


@functools.lru_cache(maxsize=1_000)
def _names_in_classes(code: CodeType) -> frozenset[str]:
    """Return the names that class bodies inside a function read. cloudpickle does not send them as globals."""
    # A class body is an inner code object that sets `__qualname__`.
    class_bodies = (
        inner_code for inner_code in codes_in(code) if inner_code is not code and "__qualname__" in inner_code.co_names
    )
    instructions = [instruction for body in class_bodies for instruction in dis.get_instructions(body)]
    loaded = {instruction.argval for instruction in instructions if instruction.opname == "LOAD_NAME"}
    stored = {instruction.argval for instruction in instructions if instruction.opname == "STORE_NAME"}
    return frozenset(name for name in loaded - stored if not name.startswith("__"))


def _reduce_as_writable(value: Any) -> Any:
    """Return how to pickle a read-only NumPy array so that it arrives writable. Return None for anything else."""
    # Compare the name first, because that is faster and NumPy may not be imported.
    if type(value).__name__ != "ndarray":
        return None
    numpy: Any = sys.modules.get("numpy")
    if type(value) is not getattr(numpy, "ndarray", None):
        return None
    if value.flags.writeable or not value.flags.forc or not value.nbytes:  # `forc` is "Fortran or C contiguous".
        return None  # NumPy pickles a copy of an array that is not contiguous.

    # Copy a small array, or one whose items are not booleans or numbers. "K" keeps the memory layout.
    if value.nbytes < LARGE_BYTES or value.dtype.kind not in "biufc":
        return value.copy("K").__reduce_ex__(pickle.HIGHEST_PROTOCOL)

    # Avoid copying a large array: make a second array on the same memory, with the read-only flag set to False.
    interface = {**value.__array_interface__, "data": (value.ctypes.data, False)}
    alias = numpy.asarray(SimpleNamespace(__array_interface__=interface, base=value))
    return alias.__reduce_ex__(pickle.HIGHEST_PROTOCOL)


def _is_mapped(value: object) -> bool:
    return type(value).__name__ == "memmap" and type(value) is getattr(sys.modules.get("numpy"), "memmap", None)


def _reduce_mapped(array: Any, findings: Findings) -> tuple[Any, ...]:
    """Return how to pickle a `numpy.memmap`: as a plain array, or as a position in its file.

    A position comes with the contents if they are small enough and the pool may not see the file.
    """
    numpy = sys.modules["numpy"]
    # Find the array that maps the file, since `array` may be a view of it.
    base_array = array
    while isinstance(base_array.base, numpy.memmap):
        base_array = base_array.base

    view = array.view(numpy.ndarray)
    # The file cannot stand in for the array if it is missing, or if the array is empty or copy-on-write (mode "c").
    if array.filename is None or array.mode == "c" or not array.size or not os.path.isfile(array.filename):
        return numpy.asarray, (view,)

    is_shared = findings.writes_mapped and array.flags.writeable  # whether the call's writes should reach the file
    is_small = array.nbytes <= MAPPED_BYTES_MAX
    if array.flags.writeable and not is_shared and is_small:
        return numpy.asarray, (view,)  # Send a copy, since the file may change before the call runs.

    # Describe where the array is in the file. The inode lets the worker check that it sees the same file.
    start = base_array.offset + array.ctypes.data - base_array.ctypes.data
    path = os.fspath(array.filename)
    inode = Reduced(unpickling.own_inode, ((path, identify_disk(path)), os.stat(path).st_ino))
    location = path, inode, start, array.dtype, array.shape, array.strides
    contents = view if findings.sends_mapped and is_small else None
    # These are the arguments of `unpickling.mapped`, which maps the file in the worker or falls back on `contents`.
    return unpickling.mapped, (*location, is_shared, contents)
