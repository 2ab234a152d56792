"""Pickles bytecode with a label that names its Python, and keeps the bytecode of another Python from being loaded.

Even creating a code object from such bytecode can crash the process. So `Unpickler` puts a stand-in in its place. The
rest of a stored result stays readable, and a function with the stand-in raises an error when it is called.

Libraries such as Numba and joblib nest pickles of their own, which `Unpickler` cannot change. It refuses the whole
pickle if one of those has such bytecode.
"""

import io
import marshal
import pickle
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache, lru_cache, partial
from types import CodeType
from typing import Any, Final

from ...common.audit_hook import listen
from ...common.errors import InvalidArgument
from ...protocol.pythons import PYTHON, format_python
from . import old_bytecode

# The label follows the marshalled code, where `marshal.loads` ignores it. After this marker, it has the tag of the
# Python and the names of the closure's variables, each followed by a space.
_MARKER: Final = b"\0bytecode of "
_OWN_LABEL: Final = _MARKER + f"{PYTHON} ".encode()
_STAND_IN: Final = """
def enclose({cells}):
    def function(*args, **kwargs):
        [{cells}]
        from penstock import InvalidArgument
        raise InvalidArgument({message!r}, {hint!r})
    return function
"""

_is_loading: ContextVar[bool] = ContextVar("penstock-loading", default=False)


def reduce_code(code: CodeType) -> tuple[Any, ...]:
    """Return how to pickle a code object. Unlike cloudpickle, `marshal` keeps its file name for tracebacks."""
    return marshal.loads, (_dump_code(code, code.co_filename),)


def loads(data: bytes) -> Any:
    """Unpickle bytes as `Unpickler` does. This is faster for a pickle that needs no stand-in."""
    has_code = _MARKER in data or b"CodeType" in data
    if not has_code or _OWN_LABEL in data:
        return pickle.loads(data)
    return Unpickler(io.BytesIO(data)).load()


class Unpickler(pickle.Unpickler):
    """An unpickler that replaces the bytecode of another Python with a stand-in."""

    def load(self) -> Any:
        with checking_nested_pickles():
            return super().load()

    def find_class(self, module: str, name: str) -> Any:
        return guard_global(module, name, super().find_class(module, name))


@contextmanager
def checking_nested_pickles() -> Iterator[None]:
    """Mark a block that loads a pickle with `guard_global`. Other code may create any code objects."""
    token = _is_loading.set(True)
    try:
        yield
    finally:
        _is_loading.reset(token)


def guard_global(module: str, name: str, value: Any) -> Any:
    """Return a global of a pickle. If that global creates code objects, return a version that checks them first."""
    if value is marshal.loads:
        return _load_marshalled
    if name == "_builtin_type" and module.endswith("cloudpickle"):
        return partial(_find_type, value)
    if _may_nest_pickles(module):
        _refuse_other_code_objects()
    return value


@cache
def _may_nest_pickles(module: str) -> bool:
    """Return whether a module uses cloudpickle without being a copy of it."""
    names = module, *getattr(sys.modules.get(module), "__dict__", ())
    return not module.endswith("cloudpickle") and any("cloudpickle" in name for name in names)


@cache
def _refuse_other_code_objects() -> None:
    """Let `CodeType` refuse the instructions of another Python during loads. The audit hook stays forever."""

    def check_instructions(event: str, args: tuple[Any, ...]) -> None:
        if _is_loading.get() and (python := old_bytecode.find_other_python(args[0])):
            raise InvalidArgument(*_describe_mismatch(python))

    listen(["code.__new__"], check_instructions)


@lru_cache(maxsize=1_000)
def _dump_code(code: CodeType, filename: str) -> bytes:
    """Marshal and label a code object. `filename` is for the cache, since code from different files can be equal."""
    return marshal.dumps(code) + _OWN_LABEL + "".join(f"{name} " for name in code.co_freevars).encode()


def _load_marshalled(data: bytes, /, **options: Any) -> Any:
    """Do what `marshal.loads` does, but return a stand-in for code that has the label of another Python."""
    _, marker, label = bytes(data).rpartition(_MARKER)
    if marker:
        tag, *variables = label.decode().split()
        if tag != PYTHON:
            return _make_stand_in(format_python(tag), variables)
    return marshal.loads(data, **options)


def _find_type(find: Callable[[str], type], name: str) -> Any:
    """Wrap cloudpickle's function that finds a built-in type, so that `_build_code` creates the code objects."""
    return _build_code if name == "CodeType" else find(name)


def _build_code(*fields: Any) -> CodeType:
    """Create a code object that cloudpickle has taken apart into the arguments of `CodeType`."""
    instructions = fields[6]
    variables = fields[-2]
    if python := old_bytecode.find_other_python(instructions):
        return _make_stand_in(python, variables)
    return CodeType(*fields)


def _make_stand_in(python: str, variables: Sequence[str]) -> CodeType:
    """Return code that raises an error about its `python`, and that fits a closure with these `variables`."""
    cells = [f"_{index}" for index in range(len(variables))]
    message, hint = _describe_mismatch(python)
    source = _STAND_IN.format(cells=", ".join(cells), message=message, hint=hint)

    namespace: dict[str, Any] = {}
    exec(compile(source, f"<bytecode of {python}>", "exec"), namespace)
    code: CodeType = namespace["enclose"](*cells).__code__
    return code.replace(co_freevars=tuple(variables))


def _describe_mismatch(python: str) -> tuple[str, str]:
    """Return the message and the hint of the error for the bytecode of another `python`."""
    message = f"the function was pickled by {python}, and this process runs {format_python(PYTHON)}"
    return message, f"compute the result again with reuse=False, or use it with {python}"
