"""Describes the calls of a study, their functions and the program around them, for the record of its run.

A *cell* is the value of one column in a call's row. *Implied* cells are not arguments: they are attributes, closure
variables and defaults. The *parts* of a function's fingerprint are the digests of its code and of what that code uses.
A *context* lists the program's source files and classes.
"""

import os
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from enum import Enum
from functools import partial
from hashlib import sha256
from itertools import islice
from types import FunctionType
from typing import Any, Final, NamedTuple

from ...capture.fingerprint import Parts, digest_of_parts
from ...capture.objects import namesakes
from ...client.jobs.inputs import Inputs
from ...client.jobs.spec import Arguments, JobSpec
from ...client.types.calls import SCALARS
from ...common import IMPORTED_S
from ...protocol.markers import is_task
from ...sources.modules import Source, Sources, attributes_of, script, stamp_of
from ..calls import count_supplied
from ..descriptions import name_arguments
from .baselines import Cells
from .parameters import list_cells, list_implied_cells
from .run_record import CallDetails, Context, RunRecord, Version

MODULE_PART: Final = "the module "  # The name of a module follows this in the parts of a fingerprint.
DECLARED_FILES_MAX: Final = 20_000  # A context has to fit into one row.

Code = Mapping[object, bytes]  # the digests of some classes and functions
FileStamps = Mapping[str, tuple[str, int, int]]  # the results of `stamp_of`, by path


class DescribedFunction(NamedTuple):
    """A function as it was pickled for some calls.

    Its calls have the `implied` cells unless they pass the arguments of these `implied_names`. `bound` has the cells
    and the implied cells for each argument of a partial, whose objects the program may change afterwards.
    """

    version: Version
    implied: Cells
    implied_names: frozenset[str]
    bound: dict[str, tuple[Cells, Cells]]


class RunDescriber:
    """Describes the versions of functions and their calls. Thread-safe.

    `read_sources` returns the program's own modules, as the calls will run them.
    """

    def __init__(self, record: RunRecord, read_sources: Callable[[], Sources], is_pickled: bool) -> None:
        self._record = record
        self._read_sources = read_sources
        self._is_pickled = is_pickled
        self._contexts: dict[object, int] = {}  # the number of each context, by what the context depends on
        # A loop of `submit` needs the same version many times.
        self._latest: tuple[object, DescribedFunction] | None = None

    def describe_version(
        self, spec: JobSpec, function: Any, parts: Parts | None, declared_files: FileStamps
    ) -> DescribedFunction:
        """Describe a function whose fingerprint has these `parts`, and write its context to the record if that is new.

        `parts` is None if the function has no fingerprint.
        """
        bound = {}  # the cells of the arguments that a partial supplies
        if type(function) is partial:
            arguments = name_arguments(function, (), {}, count_supplied(spec))
            bound = {name: list_cells({name: value}) for name, value in arguments.items()}
            function = function.func

        name = get_qualified_name(function)
        # Without a fingerprint, the hash of the code object has to tell the variants apart.
        if parts is None:
            parts = {"the code": str(hash(getattr(function, "__code__", None))).encode()}
        classes = _list_reached_classes()
        # With the option `version`, a result may have been computed with other defaults.
        is_versioned = spec.reuse is not None and spec.reuse.version is not None
        implied = list_implied_cells(function.function if is_task(function) else function, not is_versioned)

        # Reuse the latest description if nothing has changed.
        cache_key = name, parts, classes, declared_files, implied, bound
        if (latest := self._latest) is not None and latest[0] == cache_key:
            return latest[1]
        context = self._find_context(name, parts, declared_files)

        # The arguments of a partial have columns of their own, so they do not make another variant.
        parts_of_code = {part: digest for part, digest in parts.items() if not part.endswith("of the partial")}
        # The variant is a short digest of the code. A lambda or a local function, which has "<" in its name, may share
        # that name with others, so a later one does not count as its redefinition.
        version = Version(
            name,
            digest_of_parts(parts_of_code).hex()[:12],
            context,
            self._is_pickled,
            is_redefinable=type(function) is FunctionType and "<" not in name,
            settings=hash(repr(implied)),
        )
        implied_names = frozenset(column.partition(".")[0] for column in implied)
        described = DescribedFunction(version, implied, implied_names, bound)
        self._latest = cache_key, described
        return described

    def describe_call(
        self,
        described: DescribedFunction,
        spec: JobSpec,
        function: Any,
        call: Arguments,
        inputs: Inputs | None,
        code: Code,
    ) -> CallDetails:
        """Return the cells and the parents of a call, before the program can change its arguments.

        `call` has the positional and the keyword arguments, and `code` has the digests of the classes and functions in
        them. `inputs` has the jobs whose futures are arguments.
        """
        args, kwargs = call
        arguments = name_arguments(function, args, kwargs, count_supplied(spec))
        if ranks := spec.options.get("ranks"):  # A study of scaling repeats a call with other ranks.
            arguments = {"ranks": ranks, **arguments}

        # Split each argument into cells. `columns` notes which implied cells each argument has.
        cells: Cells = {}
        implied = _omit_passed(described, arguments)
        columns = {}
        for name, value in arguments.items():
            # An argument of a partial was split earlier, unless the call overrides it with a keyword.
            if name in described.bound and name not in kwargs:
                argument_cells, argument_implied = described.bound[name]
            else:
                argument_cells, argument_implied = list_cells({name: value})
            cells |= argument_cells
            if type(value) not in SCALARS:
                # `implied` may be shared with other calls, so it is not changed in place.
                implied = implied | argument_implied
                columns[name, type(value).__name__] = frozenset(argument_implied)

        parents = () if inputs is None else [span for source in inputs.sources for span in source.spans]

        # Only a notebook needs the digests, to find redefined code. Lambdas and local names contain "<".
        argument_code = None
        if code and not self._record.is_script:
            digests = {get_qualified_name(value): digest.hex()[:12] for value, digest in code.items()}
            argument_code = {name: digest for name, digest in digests.items() if "<" not in name}
        return CallDetails(described.version, cells, implied, columns, parents, argument_code)

    def _find_context(self, function: str, parts: Parts, declared_files: FileStamps) -> int:
        """Return the number of a function's context, and write that context if it is new."""
        # The context is new if a used module, a class that the fingerprint has reached, or a declared file has changed.
        modules = frozenset((label, digest) for label, digest in parts.items() if label.startswith(MODULE_PART))
        class_digests = frozenset(digest for classes in _get_reached().values() for _, digest in classes.values())
        cache_key = function, modules, class_digests, hash(frozenset(declared_files.values()))
        if cache_key not in self._contexts:
            used_modules = {function.partition(":")[0], *(part.removeprefix(MODULE_PART) for part, _ in modules)}
            context = self._make_context(used_modules, declared_files)
            self._contexts[cache_key] = self._record.add_context(function, context)
        return self._contexts[cache_key]

    def _make_context(self, used_modules: set[str], declared_files: FileStamps) -> Context:
        """Return a context with the files that a function depends on, and the field names of the classes.

        Its number is 0 until the record assigns one.
        """
        sources = self._read_sources()
        # Each file is described by its path, size, modification time and digest. A declared file has no digest.
        files = [_describe_source(source) for name, source in sources.items() if name in used_modules]
        if (main := script()) is not None:
            files.append(_describe_script(main))
        for path, modified_ns, size in islice(declared_files.values(), DECLARED_FILES_MAX):
            files.append([os.fsencode(os.path.abspath(path)), size, modified_ns, b""])

        names_by_class = {}
        for cls in (*_iterate_classes_of(["__main__", *sources]), *_list_reached_classes()):
            if isinstance(cls, type) and (names := _list_names(cls)):
                names_by_class[get_qualified_name(cls)] = names
        return Context(0, files, [*sources], names_by_class)


def _omit_passed(described: DescribedFunction, arguments: Mapping[str, Any]) -> Cells:
    """Return the implied cells of a function without the defaults of the arguments that a call passes."""
    if described.implied_names.isdisjoint(arguments):
        return described.implied
    return {column: cell for column, cell in described.implied.items() if column.partition(".")[0] not in arguments}


def get_qualified_name(function: Any) -> str:
    """Return "module:qualified name" for a function or a class, or for the class of any other callable."""
    function = function.func if type(function) is partial else function
    name = getattr(function, "__qualname__", None) or getattr(function, "__name__", type(function).__qualname__)
    return f"{getattr(function, '__module__', None)}:{name}".encode(errors="replace").decode()


def _get_reached() -> namesakes.Reached:
    """Return the classes that the current fingerprint has met. Each is paired with its digest."""
    return namesakes.reached.get() or {}


def _list_reached_classes() -> list[Any]:
    return [cls for classes in _get_reached().values() for cls, _ in classes.values()]


def _describe_source(source: Source) -> list[Any]:
    """Describe the text that the calls run. The file may already differ from it, so its time says nothing."""
    return [os.fsencode(source.path), len(source.text), 0, sha256(source.text).digest()[:16]]


def _describe_script(main: Source) -> list[Any]:
    """Describe the script. If it was edited after the program had started, give it a size that no file matches."""
    _, modified_ns, _ = stamp_of(main.path)
    if IMPORTED_S < modified_ns / 1e9 <= time.time():  # Python is running the text from before this edit.
        return [os.fsencode(main.path), -1, 0, b""]
    return _describe_source(main)


def _iterate_classes_of(modules: Iterable[str]) -> Iterator[type]:
    """Yield the classes that these modules define, if they have been imported."""
    for module in modules:
        for value in [*attributes_of(sys.modules.get(module)).values()]:
            if issubclass(type(value), type) and value.__module__ == module:
                yield value  # type: ignore[misc]


def _list_names(cls: type) -> Sequence[str] | Mapping[str, str]:
    """Return the names that a pickle of an instance may lack: the fields of a record, or the members of an enum."""
    if issubclass(cls, Enum):
        return {ascii(member.value): member.name for member in cls}
    if issubclass(cls, tuple):
        return [*map(str, getattr(cls, "_fields", ()))]
    if hasattr(cls, "__dataclass_fields__"):
        return [field.name for field in sys.modules["dataclasses"].fields(cls)]
    return ()
