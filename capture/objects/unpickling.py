"""Loads an executor's pickles in a worker process.

Stored jobs refer to these functions by name, so do not move or rename them, and keep their parameters.

"The program" is the process that has submitted a call. A worker has a `Namespace` for the `__main__` of each program.
A "fingerprint" is a hash of the program's value of a global or a class, which shows the worker whether it has changed.
"""

import functools
import io
import mmap
import os
import pickle
import socket
import weakref
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from enum import Enum
from importlib import import_module
from importlib.machinery import ModuleSpec
from itertools import islice
from operator import is_
from types import CellType, CodeType, FunctionType, ModuleType
from typing import Any

from ...common.errors import InvalidArgument
from ...common.moved import keep_stored_names
from ..code.keys import CACHE, Key, has_identity
from . import namesakes

SEARCHED_MAX = 100_000  # `replace_inside` gives up after searching this many objects

# a function that takes the hash of a stored value, and returns the value as a writable buffer
Fetch = Callable[[str], Any]


class Namespace:
    """A worker's stand-in for the `__main__` module of one submitting program, with a hash of each global."""

    def __init__(self) -> None:
        self.module = ModuleType("__main__")
        # With this spec name, `multiprocessing` does not rerun the program's script in the processes that it spawns.
        self.module.__spec__ = ModuleSpec("penstock.__main__", None)
        self.fingerprints: dict[str, bytes] = {"__doc__": b""}  # the hash of the program's value of each global
        self.sentinels: dict[int, object] = {}  # the stand-ins for bare `object()` instances, by their original `id`
        self.is_equal: dict[tuple[Key, bytes], bool] = {}  # the results of the comparisons of `own_or_copy`
        self.initialized: set[str] = set()  # the globals that a private initializer has assigned, which stay
        self.orphans: dict[Key, Any] = {}  # the program's imported objects that their modules do not hold here
        self.definitions: dict[str, Any] = {}  # the program's type aliases and `NewType` objects, by key
        _namespaces.add(self)

    def load(self, packed: Sequence[Any], fetch: Fetch) -> Any:
        """Load a pickle of this namespace's program."""
        return load(packed, self, fetch)


_namespaces: weakref.WeakSet[Namespace] = weakref.WeakSet()
_current: ContextVar[Namespace] = ContextVar("penstock-namespace")
# Each class that this process has sent in a pickle gets a unique key, by which results refer to the class.
_keys: weakref.WeakKeyDictionary[type, str] = weakref.WeakKeyDictionary()
_classes: weakref.WeakValueDictionary[str, type] = weakref.WeakValueDictionary()  # all sent or received classes, by key
# For each class that this process has received: its key, the namespace of its program, and its fingerprint.
_received: weakref.WeakKeyDictionary[type, tuple[str, weakref.ref[Namespace], bytes]] = weakref.WeakKeyDictionary()


def load(packed: Sequence[Any], namespace: Namespace, fetch: Fetch, persistent_objects: Any = None) -> Any:
    """Load a pickle that is packed as [data, buffers, parts].

    The data and each buffer are either bytes or the hash of a stored value, which `fetch` reads. The parts are the
    separate pickles of large containers. Without parts, `persistent_objects` may map persistent ids to objects.
    """
    data, buffers, parts = packed
    token = _current.set(namespace)
    try:
        views = [fetch(buffer) if isinstance(buffer, str) else bytearray(buffer) for buffer in buffers]
        if isinstance(data, str):
            data = fetch(data)
        if not parts and persistent_objects is None:
            return pickle.loads(data, buffers=views)

        if parts:
            persistent_objects = [load(part, namespace, fetch) for part in parts]
        return _Joiner(data, views, persistent_objects).load()
    finally:
        _current.reset(token)


class _Joiner(pickle.Unpickler):
    """An unpickler that looks up each persistent id in `parts`."""

    def __init__(self, data: Any, buffers: list[Any], parts: Any) -> None:
        super().__init__(io.BytesIO(data), buffers=buffers)
        self._parts = parts

    def persistent_load(self, pid: Any) -> Any:
        return self._parts[pid]


def current_namespace() -> Namespace:
    return _current.get()


def current_globals() -> dict[str, Any]:
    return vars(_current.get().module)


def current_definitions() -> dict[str, Any]:
    """Return the definitions of the program whose call is being loaded. A result shares no definitions with others."""
    namespace = _current.get(None)
    return {} if namespace is None else namespace.definitions


def received_definitions() -> dict[str, Any]:
    return {key: definition for namespace in [*_namespaces] for key, definition in namespace.definitions.copy().items()}


def keep(name: str, fingerprint: bytes, value: Any) -> Any:
    """Set a global in the worker, unless the submitting program has not changed it. Return the global's value.

    `fingerprint` is a hash of the program's value. Comparing it keeps a call from overwriting what the initializer or
    an earlier call has stored in the global.
    """
    namespace = _current.get()
    variables = vars(namespace.module)
    is_changed = namespace.fingerprints.get(name, fingerprint) != fingerprint and name not in namespace.initialized
    if name not in variables or is_changed:
        variables[name] = value
    namespace.fingerprints[name] = fingerprint
    return variables[name]


def set_function(function: FunctionType, state: tuple[Any, Any, Mapping[str, Any], Mapping[str, bytes]]) -> None:
    """Restore a pickled function's attributes, and add the globals that it uses to the worker's copy of `__main__`.

    `state` has cloudpickle's setter and its state, the program's values of these globals, and a hash of each value.
    """
    set_state, function_state, program_values, fingerprints = state
    # Keep the worker's `__file__`, because the script may have another path here than in the submitting program.
    script = function.__globals__.get("__file__")
    set_state(function, function_state)
    if script is not None:
        function.__globals__["__file__"] = script

    # For each global, `keep` returns either the value that was just unpickled or the worker's earlier value.
    worker_values = {name: keep(name, fingerprints[name], value) for name, value in program_values.items()}
    if not all(map(is_, worker_values.values(), program_values.values(), strict=True)):
        _replace_unused_copies(function, program_values, worker_values)


def _replace_unused_copies(
    function: FunctionType, program_values: Mapping[str, Any], worker_values: Mapping[str, Any]
) -> None:
    """Point a function's defaults and globals to the worker's objects, where it has kept them instead of new copies.

    `program_values` has the globals that were just unpickled, and `worker_values` those that the worker now has.
    """
    # Skip the globals that an initializer has assigned, because an assignment leaves the other references to the old
    # value as they are.
    copied_names = (
        name
        for name in worker_values.keys() - _current.get().initialized
        if type(worker_values[name]) is type(program_values[name])
    )
    replacements = replacements_for((program_values[name], worker_values[name]) for name in copied_names)
    if not replacements:
        return

    if function.__defaults__:
        function.__defaults__ = tuple(replacements.get(id(value), value) for value in function.__defaults__)
    new_globals = [value for name, value in program_values.items() if worker_values[name] is value]
    replace_inside([function.__kwdefaults__, *new_globals], replacements)


def make_function(code: CodeType, module: str, cells: int) -> FunctionType:
    return FunctionType(code, vars(import_module(module)), closure=tuple(CellType() for _ in range(cells)))


def fill_function(function: FunctionType, state: tuple[Mapping[str, Any], list[Any]]) -> None:
    attributes, cell_values = state
    for name, value in attributes.items():
        setattr(function, name, value)
    for cell, value in zip(function.__closure__ or (), cell_values, strict=True):
        cell.cell_contents = value


def _may_contain_objects(value: object) -> bool:
    return type(value).__module__ != "builtins" or type(value) in (list, dict, set, tuple)


def replacements_for(pairs: Iterable[tuple[Any, Any]]) -> dict[int, Any]:
    """Return a dictionary from the `id` of each old object to its new object, for `replace_inside`.

    Unrelated places share constants such as None, 5, a member of an enum or `numpy.sin`, so these are left out.
    Functions that are wrapped in a cache (the type CACHE) are included.
    """
    replacements = {}
    for old, new in pairs:
        if old is new or not has_identity(old) or issubclass(type(old), Enum):
            continue
        is_named_callable = type(old) is not CACHE and callable(old) and hasattr(old, "__name__")
        if not is_named_callable:
            replacements[id(old)] = new
    return replacements


def replace_inside(values: list[Any], replacements: Mapping[int, Any]) -> None:
    """Search `values` recursively, and replace each object whose `id` is a key of `replacements`.

    Objects are replaced in lists, in dictionaries and in attributes. `values` is used up as the stack of the search,
    which stops after SEARCHED_MAX objects.
    """
    seen: set[int] = set()
    while values and len(seen) < SEARCHED_MAX:
        value = values.pop()
        if id(value) in seen or isinstance(value, type | ModuleType | FunctionType):
            continue
        seen.add(id(value))

        # Only dictionaries and lists are changed. Tuples are searched, and so are the attributes of other objects.
        if isinstance(value, dict | list):
            items = [*value.items()] if isinstance(value, dict) else enumerate(value)
            for key, item in islice(items, SEARCHED_MAX):
                if id(item) in replacements:
                    value[key] = replacements[id(item)]
                elif _may_contain_objects(item):
                    values.append(item)
        elif isinstance(value, tuple):
            values += value
        elif type(value).__module__ != "builtins":
            values.append(getattr(value, "__dict__", None))


def make_class(key: str, make: Callable[..., type], arguments: tuple[Any, ...]) -> type:
    """Return the class that has this key, creating it only if it is new.

    Recreating it would call `__init_subclass__` again.
    """
    return _classes[key] if key in _classes else make(*arguments)


def set_class(cls: type, state: tuple[Any, Any, str, bytes]) -> None:
    """Restore a pickled class's attributes, unless this program has sent the same attributes before.

    `state` has cloudpickle's setter and its state, the key that identifies the class, and a hash of its attributes.
    """
    set_state, class_state, key, fingerprint = state
    namespace = _current.get()
    if _keys.get(cls) == key:  # this process sent the class itself, as under `penstock.testing`
        return

    received = key, weakref.ref(namespace), fingerprint
    if _received.get(cls) != received:
        set_state(cls, class_state)
        _received[cls] = received
        _classes[key] = cls

    # `pickle` looks up classes by name in `__main__`, so add the class there.
    if cls.__module__ == "__main__" and cls.__qualname__ not in vars(namespace.module):
        vars(namespace.module)[cls.__qualname__] = cls
        # No hash of a value is empty, so `keep` replaces this global once the program sends its own value of it.
        namespace.fingerprints[cls.__qualname__] = b""


def key_of(cls: type) -> str:
    """Return the key that identifies a class in the pickles of calls and results.

    The key is created on first use.
    """
    key = _keys.get(cls) or _keys.setdefault(cls, namesakes.new_key(cls))
    _classes[key] = cls
    return key


def received_key(cls: type) -> str | None:
    """Return the key of a class that a program has sent to this process, or None for any other class."""
    if cls not in _received:
        return None
    key, _, _ = _received[cls]
    return key


def class_of(key: str) -> type:
    """Return this program's class for a key in a result. Raises NotFound."""
    cls: type = namesakes.find(key, _classes.get(key))
    return cls


def cached(function: Callable[..., Any], maxsize: int | None, typed: bool) -> Callable[..., Any]:
    return functools.lru_cache(maxsize, typed)(function)


def sentinel(number: int) -> object:
    """Return the worker's stand-in for a bare `object()` of the submitting program, whose `id` there is `number`.

    All pickles of the program get the same stand-in, because sentinels are compared with `is`.
    """
    return _current.get().sentinels.setdefault(number, object())


def own_inode(location: tuple[str, Sequence[Any]], inode: int) -> int:
    """Return the inode of the program's file, or -1 if its path leads to another disk here. `location` has both."""
    from ...common.system.file_system import is_same_disk

    try:
        return inode if is_same_disk(*location) else -1
    except OSError:
        return -1


def mapped(
    path: str, inode: int, start: int, dtype: Any, shape: Any, strides: Any, is_shared: bool, contents: Any
) -> Any:
    """Return an array that is mapped from the program's file, or its `contents` if this host does not have that file.

    Changes reach the file only if the array `is_shared`. Without the file, such an array is read-only, because
    changes would be lost.
    """
    import numpy

    if is_shared:
        file_mode, access, array_mode = "r+b", mmap.ACCESS_WRITE, "r+"
    else:
        file_mode, access, array_mode = "rb", mmap.ACCESS_COPY, "c"

    with suppress(FileNotFoundError, PermissionError), open(path, file_mode) as file:
        is_programs_file = os.fstat(file.fileno()).st_ino == inode
        needs_file = is_shared or contents is None  # An array that is not shared prefers its `contents`.
        if is_programs_file and needs_file:
            memory = mmap.mmap(file.fileno(), 0, access=access)
            # Build the `memmap` by hand, because its constructor takes no strides.
            array = numpy.ndarray.__new__(numpy.memmap, shape, dtype, memory, start, strides)
            vars(array).update(_mmap=memory, filename=path, offset=start, mode=array_mode)
            return array

    if contents is None:
        raise InvalidArgument(
            f"the call has a numpy.memmap of {path}, and the pool on {socket.gethostname()} does not see that file",
            "put the file on a shared disk, or pass numpy.array(x) to send its contents",
        )
    if is_shared:
        contents.flags.writeable = False
    return contents


# A table of results recognizes `class_of` by the path under which all stored results have it.
keep_stored_names(__name__)
