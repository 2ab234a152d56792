"""Computes the digest of a module's value, in the same way in the program and in a worker.

A *key* is the name of a module, followed by the attributes that lead to a value. The *home* of an object is the first
key that leads to it.
"""

import io
import logging
import pickle
import re
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from types import CellType, CodeType, FunctionType, ModuleType
from typing import Any, Final

from ...common.moved import get_stored_name
from ...sources.modules import attributes_of, codes_in, is_own, sources_of
from ..code.keys import CACHE, MISSING, Key, has_identity, value_at
from ..declarations import drop_random_hash
from .definitions import is_dispatcher
from .digests import Digester, combine_digests

ABSENT: Final = b""  # the digest of a name that has no value
WATCHED_MAX: Final = 2_000  # Larger containers are too slow to compare for each call.
CONTAINERS: Final = (dict, list, set)
_GENERATORS: Final = frozenset({"Random", "SystemRandom", "RandomState", "Generator"})
# The classes of these packages hold only the user's data, so a part that cannot be pickled does not spoil the rest.
_DATA_PACKAGES: Final = frozenset({"builtins", "collections", "types", "argparse", "functools", "__main__"})

drivers: set[str] = set()  # The modules that have used an executor on import. A worker must not import them.


class _Opaque(Exception):
    """An object of a library has a part that cannot be pickled, so the whole object belongs to its process."""


def is_own_module(name: object) -> bool:
    """Return whether this is the name of an imported module that the user has written."""
    if type(name) is not str:
        return False
    path = attributes_of(sys.modules.get(name)).get("__file__")
    return type(path) is str and is_own(name, path, "")


def is_importable(module: str) -> bool:
    """Return whether this is a module of the user that workers may import."""
    return module not in drivers and is_own_module(module)


def is_generator(value: object) -> bool:
    """Return whether a value is a generator of random numbers."""
    cls = type(value)
    return cls.__name__ in _GENERATORS and cls.__module__.partition(".")[0] in ("random", "numpy", "torch")


def has_chosen_seed(generator: object) -> bool | None:
    """Return whether a generator has its seed from the user, or None if it does not show that."""
    bit_generator = getattr(generator, "bit_generator", None)
    seed_sequence = getattr(bit_generator, "seed_seq", None)
    entropy = getattr(seed_sequence, "entropy", None)
    if entropy is None:
        return None

    is_from_system = type(entropy) is int and entropy >> 96  # Without a seed, NumPy draws 128 random bits.
    return not is_from_system


def holds_data(cls: type) -> bool:
    return cls.__module__.partition(".")[0] in _DATA_PACKAGES or is_own_module(cls.__module__)


def key_by_name(value: Any) -> Key | None:
    """Return the key under which pickle would look up a function or a class, if the value is really there."""
    key = (str(getattr(value, "__module__", "")), *str(getattr(value, "__qualname__", "")).split("."))
    return key if key[0] != "__main__" and value_at(key) is value else None


def homes_in(modules: Iterable[str]) -> dict[int, Key]:
    """Return the first key of each object in these modules, by its `id`. All other places refer to that key."""
    homes: dict[int, Key] = {}
    for module in modules:
        for name, value in [*attributes_of(sys.modules.get(module)).items()]:
            if not name.startswith("__") and (has_identity(value) or type(value) is FunctionType):
                homes.setdefault(id(value), (module, name))
    return homes


def cell_value(cell: CellType) -> Any:
    try:
        return cell.cell_contents
    except ValueError:  # The variable has no value yet.
        return MISSING


def dispatch_table(function: FunctionType) -> Mapping[type, Any] | None:
    """Return the registered implementations if this is a function of `functools.singledispatch`."""
    return vars(function).get("registry") if is_dispatcher(function) else None


class Contents(Digester):
    """The digest of the value with one key, and what was found in it.

    An object that has its home at another key counts only as a reference to that key. An object that belongs to its
    process, such as a lock, a connection or a generator of random numbers, counts only by its type. With `is_rough`,
    large data is skipped, and only the findings are of use.
    """

    def __init__(self, key: Key, value: Any, homes: Mapping[int, Key], is_rough: bool = False) -> None:
        """Compute the digest of `value` as `result`. `homes` has the home of each object by its `id`."""
        super().__init__(ignores_order=False)
        self.references: dict[int, Key] = {}  # the homes of the objects that count only as references, by `id`
        self.process_objects: dict[int, object] = {}  # the objects that belong to their process
        self.code: list[Any] = []  # the functions, classes and modules
        self.containers: list[Any] = []  # the small dictionaries, lists, sets and arrays, which are cheap to watch
        self.arrays: list[Any] = []

        self.value = value
        self.key = key
        self._homes = homes
        self._is_rough = is_rough
        self._library_depth = 0  # how many objects of libraries enclose the part that is being digested

        try:
            self.result = ABSENT if value is MISSING else self.digest(value)[:16]
        except RecursionError:  # A value that is nested too deeply counts only by its type.
            self.references.clear()
            self.result = self._digest_by_type(value)[:16]

    def _of_object(self, value: Any) -> bytes:
        """Return the digest of an object, and note the references, containers and code that it has."""
        cls = type(value)
        # A library's function, or any object whose home is at another key, counts only as a reference to its home.
        # CACHE is the type of a function that is wrapped in `functools.cache`.
        home = None
        if cls is FunctionType or cls is CACHE:
            home = key_by_name(value)
        if home is not None and not is_own_module(home[0]) and home != self.key:
            return combine_digests(f"library {home}", ())

        home = home or self._homes.get(id(value))
        if home is not None and home != self.key:
            self.references[id(value)] = home
            return combine_digests(f"at {home}", ())

        # A large container of plain data is hashed in one step. A small one is noted, so that it can be watched for
        # changes.
        if cls in (*CONTAINERS, tuple, frozenset):
            if len(value) > WATCHED_MAX and (digest := _digest_builtin_data(value)) is not None:
                return digest
            if cls in CONTAINERS and len(value) <= WATCHED_MAX:
                self.containers.append(value)
            return super()._of_object(value)

        if cls is FunctionType or issubclass(cls, type | ModuleType):
            return self.of_code(value)
        if is_generator(value) or issubclass(cls, logging.Logger):
            return self._digest_by_type(value)
        return self._of_instance(value)

    def _of_instance(self, value: Any) -> bytes:
        """Return the digest of an instance, and note its arrays, containers and code.

        An object that cannot be pickled, or belongs to its process, counts only by its type. Inside an object of a
        library, it raises `_Opaque` instead, so that the whole enclosing object counts only by its type.
        """
        cls = type(value)
        is_array = cls.__module__ == "numpy" and cls.__name__ in ("memmap", "ndarray")
        if is_array and (array_digest := self._digest_array_by_layout(value)) is not None:
            return array_digest
        if cls is CACHE:  # the type of a function that is wrapped in `functools.cache`
            self.code.append(value)

        # Digest what pickle would save. If that fails, forget what was found inside the object.
        digest = None
        is_library = not holds_data(cls)
        saved_findings = (dict(self.references), dict(self.process_objects))
        self._library_depth += is_library
        try:
            if not _belongs_to_process(value):
                digest = super()._of_object(value)
        except RecursionError:
            raise
        except Exception:  # Pickling methods can raise anything.
            self.references, self.process_objects = saved_findings
        finally:
            self._library_depth -= is_library

        if not is_library:
            self._record_user_object(value)
        if digest is not None:
            return digest
        if self._library_depth:
            raise _Opaque

        # The user's functions in the object, as in a decorator's wrapper, still run in the worker.
        self.code += [attribute for attribute in _attributes(value) if type(attribute) is FunctionType]
        return self._digest_by_type(value)

    def _digest_array_by_layout(self, array: Any) -> bytes | None:
        """Record a NumPy array, and return its digest if its items do not count. Otherwise return None.

        A memory-mapped array counts by its file and shape. A view of an array that has a home counts by its layout.
        """
        is_mapped = getattr(array, "filename", None) is not None
        if is_mapped or (self._is_rough and not array.dtype.hasobject):
            return combine_digests(f"mapped {getattr(array, 'filename', '')} {array.dtype} {array.shape}", ())

        if array.size <= WATCHED_MAX:
            self.containers.append(array)
        self.arrays.append(array)

        home = self._homes.get(id(array.base))
        if home is None or type(array.base) is not type(array):
            return None
        self.arrays.append(array.base)
        offset_bytes = array.ctypes.data - array.base.ctypes.data
        layout = offset_bytes, array.shape, array.strides, str(array.dtype)
        return combine_digests(f"view of {home} {layout}", [self.digest(array.base)])

    def _record_user_object(self, value: Any) -> None:
        """Record the class of an object that holds the user's data, and the containers in which a change would show."""
        self.code.append(type(value))
        attributes = getattr(value, "__dict__", None)
        if isinstance(attributes, dict):
            self.containers.append(attributes)
        if isinstance(value, CONTAINERS) and len(value) <= WATCHED_MAX:
            self.containers.append(value)

    def _digest_by_type(self, value: object) -> bytes:
        self.process_objects[id(value)] = value
        return combine_digests(f"kept {type(value).__qualname__}", ())

    def of_code(self, value: FunctionType | type | ModuleType) -> bytes:
        """Return the digest of a module, a class or a function, and add it to `code`.

        A module, or a class outside the script, counts only by its name.
        """
        self.code.append(value)
        if isinstance(value, ModuleType):
            return combine_digests(f"module {get_stored_name(str(attributes_of(value).get('__name__')))}", ())
        if isinstance(value, type):
            name = f"{value.__module__}:{value.__qualname__}"
            if value.__module__ != "__main__":
                return combine_digests(name, ())
            # A class of the script counts by its bases and attributes. Of the special attributes, only methods count.
            members = [item for item in vars(value).items() if _is_counted_member(*item)]
            return self.of_all(name, value.__bases__, *members)

        # A `singledispatch` function counts by its implementations.
        if (table := dispatch_table(value)) is not None:
            return self.of_all("dispatch", *table.items())

        # Any other function counts by its name, its attributes and its other parts.
        code = drop_random_hash(value.__code__)
        parts = _list_function_parts(value, code)
        self.containers.append(vars(value))
        module = str(value.__globals__.get("__name__"))
        name = f"{get_stored_name(module)}:{code.co_qualname} {_count_earlier_namesakes(module, code)}"
        return self.of_all(name, vars(value), *parts)


def _is_counted_member(name: str, value: object) -> bool:
    return name[:2] != "__" or type(value) is FunctionType


def _list_function_parts(function: FunctionType, code: CodeType) -> list[Any]:
    """Return a function's defaults and closure, and its globals and bytecode if they count. `code` is its code."""
    parts: list[Any] = [function.__defaults__, function.__kwdefaults__, *map(cell_value, function.__closure__ or ())]
    namespace = function.__globals__
    is_in_script = namespace.get("__name__") == "__main__"
    if is_in_script:
        names = {name for inner_code in codes_in(code) for name in inner_code.co_names}
        parts += [(name, namespace[name]) for name in sorted(names & namespace.keys())]

    # A function of a module that has a real name is the same in both processes, even if its bytecode is not, as under
    # pytest.
    if is_in_script or code.co_name in ("<lambda>", "_"):
        parts.append([(inner_code.co_code, inner_code.co_names) for inner_code in codes_in(code)])
        for inner_code in codes_in(code):
            parts.append([constant for constant in inner_code.co_consts if type(constant) is not CodeType])
    return parts


@lru_cache(maxsize=10_000)
def _count_earlier_namesakes(module: str, code: CodeType) -> int:
    """Return how many functions of the same name precede a function in its file, as in the branches of an `if`."""
    if not is_own_module(module):
        return 0
    source = sources_of({module: sys.modules[module]}).get(module)
    if source is None:
        return 0

    lines = source.text.splitlines()[: code.co_firstlineno - 1]
    return len(re.findall(rb"\bdef +%s\(" % re.escape(code.co_name.encode()), b"\n".join(lines)))


def _attributes(value: object) -> list[Any]:
    with suppress(Exception):  # A proxy can raise anything.
        return [*object.__getattribute__(value, "__dict__").values()]
    return []


def _belongs_to_process(value: object) -> bool:
    """Return whether an object must not be copied, even if it can be pickled."""
    cls = type(value)
    if cls.__module__.startswith("multiprocessing.managers"):
        return False
    is_of_system = cls.__module__.partition(".")[0] in ("_thread", "threading", "os", "weakref", "tempfile", "_io")
    return is_of_system or isinstance(value, io.IOBase) or any("__del__" in vars(base) for base in cls.__mro__)


class _BuiltinPickler(pickle.Pickler):
    def reducer_override(self, obj: Any) -> Any:
        raise pickle.PicklingError


def _digest_builtin_data(value: Any) -> bytes | None:
    """Return the digest of a large container quickly, or None if it holds more than numbers, strings and containers."""
    file = io.BytesIO()
    pickler = _BuiltinPickler(file, pickle.HIGHEST_PROTOCOL)
    pickler.fast = True  # Without the memo, the pickle does not depend on which equal strings are one object.
    with suppress(pickle.PicklingError, ValueError, TypeError):
        pickler.dump(sorted(value) if isinstance(value, set | frozenset) else value)
        return combine_digests(type(value).__name__, [sha256(file.getbuffer()).digest()])
    return None
