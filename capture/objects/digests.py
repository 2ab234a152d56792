"""Computes digests of values. Equal values of the same type have the same digest in every process.

A pickle cannot serve, because it depends on the order of sets, on which strings are shared, and on memory layouts.
"""

import copyreg
import logging
import os
import sys
import threading
from abc import ABC, abstractmethod
from collections.abc import Iterable
from functools import cached_property, singledispatchmethod
from hashlib import sha256
from types import FunctionType, MappingProxyType, ModuleType
from typing import Any, Final, ForwardRef, NewType, TypeAliasType

from ..code.constants import ATOMS, global_generator
from . import definitions, namesakes

# Objects of these types cannot influence a result, or are documented as not noticed.
_IGNORED: Final = (type(threading.Lock()), type(threading.RLock()), logging.Logger, type(os.environ))
_PICKLE_PROTOCOL: Final = 4  # With protocol 5, objects may return buffers instead of bytes.


class Doubt(Exception):
    """Something has no reliable fingerprint, so the call must run. The message says what it is."""


def combine_digests(tag: str, parts: Iterable[bytes]) -> bytes:
    """Combine a label and any number of digests into one digest."""
    return sha256(b"".join([sha256(tag.encode(errors="surrogatepass")).digest(), *parts])).digest()


def digest_of_atoms(values: Any) -> bytes | None:
    """Return the digest of a list or tuple that has only numbers, strings, bytes and None. Otherwise return None."""
    if not ATOMS.issuperset(map(type, values)):
        return None
    try:
        return sha256(ascii(values).encode()).digest()
    except ValueError:  # Python refuses to print very large integers.
        return None


class Digester(ABC):
    """Computes the digests of data. A subclass handles the functions, classes and modules that the data refers to.

    With `ignores_order`, dictionaries with the same items in another order have the same digest. `sentinels` numbers
    the plain `object()` instances, which differ only by identity. `queries` collects the strings with an `@`, which
    pandas may read as references to variables.
    """

    sends_definitions = True  # false for the code of a task, whose definitions the pools import

    def __init__(self, ignores_order: bool, sentinels: dict[int, int] | None = None) -> None:
        self.sentinels = dict(sentinels or {})
        self.is_plain = True  # whether all values so far were numbers, strings and built-in containers
        self.has_order = False  # whether a dictionary so far had several items, or an array had the order of Fortran
        self.queries: list[str] = []
        self._ignores_order = ignores_order
        self._seen: dict[int, tuple[object, bytes]] = {}  # The objects are kept, so that their ids stay unique.

    @abstractmethod
    def of_code(self, value: FunctionType | type | ModuleType) -> bytes:
        """Return the digest of a function, class or module."""

    def digest(self, value: Any) -> bytes:
        """Return the digest of a value. Raises Doubt, or any exception from the value's pickling methods."""
        cls = type(value)
        if cls is int:
            return combine_digests(hex(value), ())
        if cls is bytes or cls is bytearray:
            return combine_digests(cls.__name__, [sha256(value).digest()])
        if cls in ATOMS:
            if cls is str and "@" in value:
                self.queries.append(value)
            return sha256(b"=" + ascii(value).encode()).digest()

        if (cached := self._seen.get(id(value))) is not None:
            _, digest = cached
            return digest

        # Store a placeholder first, which a value that contains itself gets for that reference.
        self._seen[id(value)] = value, combine_digests(f"cycle {len(self._seen)}", ())
        digest = self._of_object(value)
        self._seen[id(value)] = value, digest
        return digest

    def of_all(self, tag: str, *values: Any) -> bytes:
        """Return one digest for a label and several values."""
        return combine_digests(tag, map(self.digest, values))

    def _of_object(self, value: Any) -> bytes:
        """Return the digest of anything but a number, a string, bytes or None, according to its type.

        Also update `queries`, `has_order` and `is_plain`.
        """
        cls = type(value)
        if cls is list or cls is tuple:
            self.queries += [item for item in value if type(item) is str and "@" in item]
            return digest_of_atoms(value) or self.of_all(cls.__name__, *value)
        if cls is dict or cls is MappingProxyType:
            items = [self.of_all("item", key, item) for key, item in [*value.items()]]
            self.has_order |= len(items) > 1
            if self._ignores_order:
                items.sort()
            return combine_digests(cls.__name__, items)
        if cls is set or cls is frozenset:
            return combine_digests(cls.__name__, sorted(map(self.digest, value)))
        if cls.__module__ == "numpy" and isinstance(value, sys.modules["numpy"].number):  # such as `numpy.float64`
            return combine_digests(f"{cls.__name__} {value.dtype.str}", [value.tobytes()])

        # All other values are not plain data. The last resort for them is the state that pickle would save.
        self.is_plain = False
        if cls is FunctionType or issubclass(cls, type | ModuleType):
            return self.of_code(value)
        if cls is object:
            number = self.sentinels.setdefault(id(value), len(self.sentinels))
            return combine_digests(f"sentinel {number}", ())
        if issubclass(cls, _IGNORED) or any(value is stream for stream in (sys.stdout, sys.stderr)):
            return combine_digests("ignored", ())
        if name := global_generator(value):  # a library's shared random generator, which counts by its name
            return combine_digests(name, ())

        digest = self._of_descriptor(value) or self._of_typing_object(value) or self._of_library_object(value)
        return digest or self._of_reduced(value)

    def _of_descriptor(self, value: Any) -> bytes | None:
        """Return the digest of a method or a property from the functions that it wraps, or None for any other value."""
        cls = type(value)
        if cls is staticmethod or cls is classmethod:
            return self.of_all(cls.__name__, value.__func__)
        if cls is property:
            return self.of_all("property", value.fget, value.fset, value.fdel)
        if cls is cached_property:
            return self.of_all("cached property", value.func)
        if cls is singledispatchmethod:
            return self.of_all("generic method", value.dispatcher)
        if cls.__name__ == "_singledispatchmethod_get" and cls.__module__ == "functools":
            return self.of_all("bound generic method", value._unbound, value._obj, value._cls)
        if cls.__name__ == "method" and cls.__module__ == "builtins":
            return self.of_all("method", value.__self__, value.__func__)
        return None

    def _of_typing_object(self, value: Any) -> bytes | None:
        """Return the digest of a forward reference, a `NewType` or a type alias, or None to use the value's pickle.

        Only the forward references that hold code or globals, and the definitions that are sent by value, need this.
        """
        cls = type(value)
        if cls is ForwardRef and (value.__globals__ or value.__code__):
            names = value.__extra_names__
            return self.of_all("forward reference", value.__forward_arg__, value.__forward_module__, names)

        if cls in (NewType, TypeAliasType) and self.sends_definitions and not definitions.is_importable(value):
            if cls is NewType:
                digest = self.of_all("NewType", value.__name__, value.__supertype__)
            else:  # A type alias counts by its `type` statement and the values that this statement reads.
                digest = self.of_all("TypeAliasType", *definitions.alias_source(value))
            # Record the definition for reused results that refer to it. `record_class` returns the digest unchanged.
            return namesakes.record_class(value, digest)
        return None

    def _of_library_object(self, value: Any) -> bytes | None:
        """Return the digest of a library's object whose pickles differ for equal values, or None for any other value.

        The types are recognized by their package and name, so that their libraries are never imported here.
        """
        cls = type(value)
        match cls.__module__.partition(".")[0], cls.__name__:
            case "numpy", "ndarray" | "memmap":
                return self._of_array(value)
            case "pandas", "DataFrame":
                columns = [self._of_column(value.iloc[:, index]) for index in range(value.shape[1])]
                labels = self.of_all("labels", value.columns, value.index, value.attrs)
                return combine_digests("frame", [labels, *columns])
            case "pandas", "Series":
                labels = self.of_all("", value.name, value.index, value.attrs)
                return combine_digests("series", [labels, self._of_column(value)])
            case "pandas", name if name.endswith("Index"):
                labels = self.of_all("labels", [*value.names], getattr(value, "freqstr", None))
                return combine_digests("index", [labels, self._of_column(value)])
            case "polars", "DataFrame":
                return self.of_all("polars", str(value.schema), [*value.to_dict(as_series=False).items()])
            case "torch", "Tensor" | "Parameter" if _is_dense_tensor(value):
                return self._of_tensor(value)
            case "builtins", "sentinel":
                digest = combine_digests(f"sentinel {value.__module__}.{value.__name__}", ())
                return namesakes.record_class(value, digest)
            case "builtins", "lazy_import":  # The import has failed.
                return combine_digests(repr(value), ())
            case "numba", _ if hasattr(value, "py_func"):
                return self.of_all("numba", value.py_func, value.targetoptions)
            case "penstock", "ParentValue":  # A parent that is computed again is another job.
                return self.of_all("parent", value.id, value.number)
            case "penstock", "Task":
                return self.of_all("task", value.function)
        return None

    def _of_array(self, array: Any) -> bytes:
        """Return the digest of a NumPy array, and update `has_order`."""
        if array.dtype.hasobject:
            return self.of_all("array", repr(array.dtype), array.shape, array.tolist())

        data = sys.modules["numpy"].ascontiguousarray(array).reshape(-1).view("u1")  # the raw bytes, in C order
        tag = f"array {array.dtype.descr} {array.shape}"
        is_fortran_only = array.flags.fnc
        self.has_order |= is_fortran_only  # A pickle keeps Fortran's order, and compiled code sees it.
        if is_fortran_only and not self._ignores_order:
            tag += " F"
        return combine_digests(tag, [sha256(data).digest()])

    def _of_tensor(self, tensor: Any) -> bytes:
        """Return the digest of a dense tensor of PyTorch, from a contiguous copy on the CPU."""
        torch = sys.modules["torch"]
        layout = (type(tensor), tensor.dtype, tensor.shape, tensor.stride(), tensor.device)
        flat = torch.empty(tensor.numel(), dtype=tensor.dtype, device="cpu").copy_(tensor.detach().reshape(-1))

        data_hash = sha256()
        if len(flat):
            data_hash.update(flat.view(torch.uint8).numpy())
        gradient = tensor.is_leaf and tensor.grad
        return self.of_all(str(layout), data_hash.digest(), tensor.requires_grad, gradient, vars(tensor))

    def _of_column(self, column: Any) -> bytes:
        """Return the digest of the values in a series or an index of pandas."""
        dtype = column.dtype
        if type(dtype).__module__.startswith("numpy"):
            return self.digest(column.to_numpy())

        categories = None
        if dtype.name == "category":
            categories = dtype.categories, dtype.ordered
        return self.of_all("column", str(dtype), categories, column.to_numpy(dtype=object))

    def _of_reduced(self, value: Any) -> bytes:
        """Return the digest of the state that pickle would save."""
        if (reduce := copyreg.dispatch_table.get(type(value))) is not None:
            reduced = reduce(value)
        else:
            reduced = value.__reduce_ex__(_PICKLE_PROTOCOL)

        if isinstance(reduced, str):  # Pickle would save only a name, but the object may wrap the user's function.
            module = sys.modules.get(getattr(value, "__module__", None) or "")
            wrapped = getattr(value, "__wrapped__", None)
            return self.of_all("global", type(value), reduced, wrapped or module)

        # `__reduce__` may leave out all but the first two of these items.
        constructor, arguments, state, items, pairs = (*reduced, None, None, None)[:5]
        if isinstance(value, set | frozenset):  # A subclass of set lists its items in any order.
            arguments = (frozenset(value),)
        return self.of_all(
            "object", constructor, arguments, self._sort_attributes(state), [*(items or ())], [*(pairs or ())]
        )

    def _sort_attributes(self, state: Any) -> Any:
        """Return an object's attributes in a form in which their order does not count."""
        is_attributes = type(state) is dict and {str}.issuperset(map(type, state))
        if is_attributes:
            return "attributes", sorted(state.items())
        return state


def _is_dense_tensor(tensor: Any) -> bool:
    return str(tensor.layout) == "torch.strided" and not (tensor.is_quantized or tensor.is_meta or tensor.is_nested)
