"""Finds the values in the user's modules that some functions, classes and modules can reach.

The search goes by names: a function reaches the globals that it reads, and each attribute of a reached module whose
name occurs anywhere in the reached code.

A *key* is a tuple with the name of a module and the attributes that lead to a value. The *home* of an object is the
first key that leads to it. CACHE is the type of functions with an `lru_cache`. A module is *importable* if it is the
user's own, and workers may import it.
"""

import ast
import dis
import re
import sys
from abc import ABCMeta
from collections import deque
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from functools import cached_property, lru_cache
from itertools import chain
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final, NamedTuple

from ...common.annotate_functions import is_annotate_function
from ...protocol.pythons import SCRIPT_NAMES
from ...sources.modules import (
    attributes_of,
    codes_in,
    collect_reachable,
    find_user_modules,
    imports_in,
    resolve_global,
    sources_of,
)
from ..code.constants import names_in_strings
from ..code.keys import CACHE, MISSING, Key, has_identity, value_at
from ..code.script import pairs_in, split_dotted_name, top_level
from ..code.statements import list_imported_modules
from ..code.surroundings import imports_of
from ..objects.contents import (
    CONTAINERS,
    Contents,
    cell_value,
    holds_data,
    homes_in,
    is_importable,
    is_own_module,
    key_by_name,
)

ANY_ATTRIBUTE: Final = frozenset({"getattr", "vars", "__dict__", "attrgetter", "methodcaller", "getmembers", "asdict"})
_ANY_GLOBAL: Final = frozenset({"globals", "eval", "exec", "query"})
_ANY_MODULE: Final = frozenset({"import_module", "__import__", "resolve_name"})
_UNPICKLERS: Final = frozenset({"pickle", "cloudpickle", "dill", "joblib", "torch"})
_MUTATORS: Final = frozenset({"setdefault", "append", "add", "update", "extend", "pop", "popleft", "insert", "clear"})
_METHODS: Final = (FunctionType, staticmethod, classmethod, property, cached_property, CACHE)
# A value that a module computes on import from one of these functions is meant to differ between processes.
PROCESS_FUNCTIONS: Final = re.compile(
    r"getp?pid|gethostname|getfqdn|uname|node|mk[ds]temp|(Named)?Temporary\w+|uuid[14]|urandom|token_\w+|get_ident"
    r"|current_(process|thread)|Get_(rank|size)|perf_counter|monotonic|process_time|isatty|get_terminal_size"
)
_CLOCK_FUNCTIONS: Final = re.compile(r"time|time_ns|now|utcnow|today|strftime|ctime|localtime|gmtime")
MOMENT_FUNCTIONS: Final = re.compile(rf"{_CLOCK_FUNCTIONS.pattern}|getcwd|cwd|cpu_count")


class _Uses(NamedTuple):
    globals: frozenset[str]
    names: frozenset[str]  # all names and short strings
    written: frozenset[str]  # the globals that the code assigns to or changes, and attributes that it sets on them
    rebound: frozenset[str]  # the globals that the code assigns to
    dotted: frozenset[Key]  # the globals with the attributes that are read from them


class Assignments(NamedTuple):
    """The globals that a module defines, and those that it derives from its process or from the time."""

    names: frozenset[str]
    of_process: frozenset[str]
    of_moment: frozenset[str]
    of_clock: frozenset[str]  # those of `of_moment` that are new in each run, unlike the working directory


class Reach:
    """The values that the roots can reach, with their digests. A root is a function, a class, a module or a key.

    `homes` lists the modules in which shared objects have their homes. Use `reach_of`, which finds these modules.
    """

    def __init__(self, roots: Iterable[Any], homes: Collection[str], is_rough: bool = False) -> None:
        """Search from the roots. With `is_rough`, large data is skipped, so the digests are of no use."""
        self.values: dict[Key, Contents] = {}
        self.names: set[str] = set()  # all names and short strings in the reached code
        self.written: set[str] = set()  # the globals and attributes that the reached code assigns to or changes
        # the globals of the script that the reached code reads and does not assign
        self.script_globals: set[str] = set()
        self.libraries: set[str] = set()  # the top-level packages that the reached code uses, apart from the user's
        self.stateful_functions: list[FunctionType] = []  # the functions that keep something from one call to the next
        self.subclasses: list[type] = []  # the subclasses of the reached classes, if the code uses `__subclasses__`
        self._homes = homes_in(homes)
        self._is_rough = is_rough
        self._pending = deque(roots)
        self._seen = dict[object, object]()
        self._module_objects: set[str] = set()  # the modules whose attributes the code may read
        self._whole_modules: set[str] = set()  # the modules of which the code may read any attribute
        self._classes: list[type] = []  # the user's classes that were reached

        # Visit each item once. Keys are compared by value, and all other items by identity. When the queue is empty,
        # `_add_attributes` may fill it again from the names that have been found.
        while self._pending or self._add_attributes():
            item = self._pending.popleft()
            identity = item if type(item) is tuple else id(item)
            if identity not in self._seen:
                self._seen[identity] = item
                self._visit(item)

    @property
    def modules(self) -> list[str]:
        """The reached modules, in the order in which the program has finished importing them."""
        reached = {key[0] for key in self.values} | self._module_objects
        return [name for name in [*sys.modules] if name in reached]

    def _visit(self, item: Any) -> None:
        """Record a key, a module, a class or a function as reached, and queue what it refers to."""
        if type(item) is tuple:
            contents = self.values[item] = Contents(item, value_at(item), self._homes, self._is_rough)
            self._pending += [*contents.code, *contents.references.values()]
            self.libraries.add(type(contents.value).__module__.partition(".")[0])
        elif isinstance(item, ModuleType):
            self._visit_module(str(attributes_of(item).get("__name__")))
        elif isinstance(item, type):
            self._visit_class(item)
        elif type(item) is CACHE:
            if type(item.__wrapped__) is FunctionType:
                self.stateful_functions.append(item.__wrapped__)
            self._pending.append(item.__wrapped__)
        elif type(item) is FunctionType:
            self._visit_function(item)

        # A function of an importable module is also a value of that module, which the program may have replaced.
        is_function = type(item) is CACHE or type(item) is FunctionType
        if is_function and (key := key_by_name(item)) and is_importable(key[0]):
            self._pending.append(key)

    def _visit_module(self, name: str) -> None:
        """Record a module as one of the user's, whose attributes the code may read, or else as a library."""
        namespace = attributes_of(sys.modules.get(name))
        is_namespace_package = "__path__" in namespace and not namespace.get("__file__")
        if is_importable(name) or is_namespace_package:
            self._module_objects.add(name)
        else:
            self.libraries.add(name.partition(".")[0])

    def _visit_class(self, cls: type) -> None:
        """Queue the metaclass, the bases, the settings and the methods of one of the user's classes.

        A setting is a class attribute that the user has defined. For a library's class, only note the library.
        """
        if cls.__module__ not in SCRIPT_NAMES and not is_own_module(cls.__module__):
            self.libraries.add(str(cls.__module__).partition(".")[0])
            return

        self._classes.append(cls)
        self._pending += [type(cls), *cls.__bases__]
        key = key_by_name(cls) if is_importable(cls.__module__) else None
        for name, value in [*vars(cls).items()]:
            if key is not None and _is_setting(cls, name, value):
                self._pending.append((*key, name))
            elif isinstance(value, _METHODS):
                # Queue the functions that a method or a property wraps.
                self._pending += Contents((), value, {}, is_rough=True).code

    def _visit_function(self, function: FunctionType) -> None:
        """Record the names that a function uses, and queue the functions, globals and modules that it can reach.

        For a library's function, only note the library, and queue the functions that it wraps.
        """
        namespace = function.__globals__
        module = str(function.__globals__.get("__name__"))
        # Follow the functions in the closure, and the function that a decorator has wrapped.
        enclosed_values = (*map(cell_value, function.__closure__ or ()), vars(function).get("__wrapped__"))
        self._pending += [value for value in enclosed_values if type(value) in (FunctionType, CACHE)]
        if module not in SCRIPT_NAMES and not is_own_module(module):
            self.libraries.add(module.partition(".")[0])
            return

        uses = uses_of(function.__code__)
        self.names |= uses.names | names_in_strings(function.__code__)
        self.written |= uses.written
        if uses.written:
            self.stateful_functions.append(function)

        self._add_globals(module, namespace, uses)

        # Code that receives a whole module, such as `str.format`, may read any of its attributes. A dotted name of
        # length 1 is a global that is used without an attribute.
        whole_values = (resolve_global(namespace, names[0]) for names in uses.dotted if len(names) == 1)
        self._whole_modules.update(value.__name__ for value in whole_values if type(value) is ModuleType)

        loads_pickle = "read_pickle" in uses.names or (uses.names & _UNPICKLERS and uses.names & {"load", "loads"})
        if loads_pickle:
            self._add_pickled_classes()

        if imported := imports_of(function.__code__):
            self._add_imports(imported, {part for name in uses.names for part in name.split(".")})

    def _add_globals(self, module: str, namespace: dict[str, Any], uses: _Uses) -> None:
        """Queue the globals that a function uses. `namespace` has its globals, and `module` is their `__name__`."""
        # The globals of an importable module are queued as keys. With `globals` or `eval`, the code may read them all.
        if is_importable(module) and attributes_of(sys.modules[module]) is namespace:
            names = namespace.keys() if _ANY_GLOBAL & uses.names else uses.globals
            defined = namespace.keys() | assignments_in(module).names
            self._pending += [(module, name) for name in sorted(names & defined) if not name.startswith("__")]
            return

        # Any other function travels with its globals, so only the code among them has to be followed.
        if module == "__main__":
            self.script_globals |= uses.globals - uses.rebound
        values = [resolve_global(namespace, name) for name in sorted(uses.globals)]
        values += [value.py_func for value in values if type(value).__name__ == "CPUDispatcher"]  # from Numba
        self._pending += [value for value in values if issubclass(type(value), (type, ModuleType, FunctionType, CACHE))]

    def _add_pickled_classes(self) -> None:
        """Reach what a pickle that a call loads may name: the user's classes, and the modules of the script."""
        # The pickle may also name a module that the program lacks, and that reads any of the program's modules.
        imported, _ = list_imported_modules()
        user_modules = [*filter(is_importable, imported)]
        self._whole_modules.update(user_modules)
        self._module_objects.update(user_modules)
        self._pending += _list_user_classes()

    def _add_imports(self, imported: Collection[str], identifiers: set[str]) -> None:
        """Reach the modules that a function imports when it runs. `identifiers` has the names in that function.

        A module that the program has not imported has no values, so only the words in its source are added to `names`.
        Each loaded module of the user is queued if its name is among all these words.
        """
        self.libraries.update(name.partition(".")[0] for name in imported)
        loaded = find_user_modules()
        for name, source in collect_reachable({}, imported).items():
            if name not in loaded:
                self.libraries |= imports_in(source.text)
                source_identifiers = {*re.findall(r"\w+", source.text.decode(errors="replace"))}
                identifiers |= source_identifiers
                self.names |= source_identifiers
        loaded_matches = [module for name, module in loaded.items() if name.rpartition(".")[2] in identifiers]
        self._pending += loaded_matches

    def _add_attributes(self) -> bool:
        """Queue the module attributes and the subclasses that the names so far may refer to.

        Return whether any are new.
        """
        # Code that imports modules by name, or uses `sys.modules`, may reach any of the user's modules.
        if self.names & _ANY_MODULE or {"sys", "modules"} <= self.names:
            self._module_objects.update(filter(is_importable, find_user_modules()))

        # Take the attributes that the code names, or all of them if it may read any, as with `getattr`.
        keys: list[Any] = []
        for module in sorted(self._module_objects):
            names = attributes_of(sys.modules.get(module)).keys() | assignments_in(module).names
            may_read_any = self.names & ANY_ATTRIBUTE or module in self._whole_modules
            if not may_read_any:
                names &= {*self.names, "__getattr__"}
            # Skip special names, except `__getattr__`, which can provide any attribute of its module.
            keys += [(module, name) for name in sorted(names) if name[:2] != "__" or name == "__getattr__"]

        if "__subclasses__" in self.names:
            self.subclasses = [*chain.from_iterable(map(type.__subclasses__, self._classes))]
        self._pending += [key for key in keys if key not in self._seen]
        self._pending += [subclass for subclass in self.subclasses if id(subclass) not in self._seen]
        return bool(self._pending)


def reach_of(roots: Collection[Any], modules: list[str]) -> Reach:
    """Return what the roots can reach. `modules` has the result of an earlier search, if there was one."""
    # The digests depend on the reached modules, in which objects have their homes. So other modules need a new search.
    reach = Reach(roots, modules, is_rough=not modules)
    if reach.modules == modules:
        return reach
    return Reach(roots, reach.modules)


def _list_user_classes() -> list[type]:
    """Return the classes in the user's modules. A pickle that a call loads may name any of them."""
    values = (
        value for name, module in find_user_modules().items() if is_importable(name) for value in vars(module).values()
    )
    return [value for value in values if issubclass(type(value), type)]


def _is_setting(cls: type, name: str, value: Any) -> bool:
    """Return whether a class attribute is the user's, and not something that Python or a library has put there."""
    if isinstance(value, _METHODS):
        return not is_annotate_function(name)
    is_internal = (name.startswith("_") and name.endswith("_")) or name == "_abc_impl"
    if is_internal or hasattr(type(value), "__get__"):
        return False
    is_data = not has_identity(value) or (type(value) in CONTAINERS and not name.startswith("_"))
    return is_data or type(cls) is ABCMeta or holds_data(type(cls))


@lru_cache(maxsize=10_000)
def uses_of(code: CodeType) -> _Uses:
    """Return the globals and the names that some code and its nested functions read and write, from the bytecode."""
    used = set[str]()
    names = set[str]()
    written = set[str]()
    rebound = set[str]()
    chains: list[list[str]] = []  # each use of a global, with the attributes that follow it, as in `a.b.c`

    for inner_code in codes_in(code):
        names.update(
            inner_code.co_names,
            (constant for constant in inner_code.co_consts if type(constant) is str and constant.isidentifier()),
        )
        # All instructions of an expression such as `a.b.c` start at the same place in the source, which links them.
        chain_by_start: dict[object, list[str]] = {}  # the chains, by that place
        for instruction in dis.get_instructions(inner_code):
            start = instruction.positions and (instruction.positions.lineno, instruction.positions.col_offset)
            # A global starts a new chain, and an attribute extends the chain that starts at the same place.
            if instruction.opname in ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS", "STORE_GLOBAL"):
                used.add(instruction.argval)
                chain_by_start[start] = [instruction.argval]
                chains.append(chain_by_start[start])
                if instruction.opname == "STORE_GLOBAL":
                    rebound.add(instruction.argval)
            elif instruction.opname in ("LOAD_ATTR", "STORE_ATTR") and start in chain_by_start:
                chain_by_start[start].append(instruction.argval)

            # An assignment, or a method such as `append`, counts as writing to all names in its chain.
            is_mutator = instruction.opname == "LOAD_ATTR" and instruction.argval in _MUTATORS
            if is_mutator or instruction.opname in ("STORE_GLOBAL", "STORE_SUBSCR", "STORE_ATTR"):
                written.update(chain_by_start.get(start, ()))

    return _Uses(
        frozenset(used), frozenset(names), frozenset(written), frozenset(rebound), frozenset(map(tuple, chains))
    )


def assignments_in(module: str) -> Assignments:
    """Return what the top-level statements of one of the user's modules assign."""
    loaded = sys.modules.get(module, MISSING)
    return _read_assignments(module, id(loaded), id(attributes_of(loaded).get("__spec__")))


@lru_cache(maxsize=10_000)
def _read_assignments(module: str, *identity: int) -> Assignments:
    """Parse one of the user's modules, and return the globals that its top-level statements assign.

    `identity` only makes the cache expire when the module is replaced or reloaded.
    """
    names = set[str]()
    of_process = set[str]()
    of_moment = set[str]()
    of_clock = set[str]()

    source = sources_of({module: sys.modules[module]}).get(module) if is_own_module(module) else None
    with suppress(SyntaxError, ValueError):
        for target, value in _list_assignments(ast.parse(source.text if source else b"")):
            if isinstance(target, ast.Attribute | ast.Subscript):  # This defines no global.
                continue
            stored = {node.id for node in ast.walk(target) if isinstance(node, ast.Name)}
            names |= stored
            # One item that is derived from the process does not make a whole container so.
            is_container = isinstance(value, ast.Dict | ast.List | ast.Set | ast.Lambda)
            if not is_container and _depends_on(value, of_process, PROCESS_FUNCTIONS):
                of_process |= stored
            if _depends_on(value, of_moment, MOMENT_FUNCTIONS):
                of_moment |= stored
            if _depends_on(value, of_clock, _CLOCK_FUNCTIONS):
                of_clock |= stored

    return Assignments(frozenset(names), frozenset(of_process), frozenset(of_moment), frozenset(of_clock))


def _list_assignments(tree: ast.Module) -> Iterator[tuple[ast.expr, ast.expr]]:
    """Yield each target that is assigned outside functions and classes, with its value. `a, b = 1, 2` has two."""
    for node in top_level(tree):
        if isinstance(node, ast.Assign):
            for target in node.targets:
                yield from pairs_in(target, node.value)
        elif isinstance(node, ast.AnnAssign) and node.value is not None:
            yield from pairs_in(node.target, node.value)


def _depends_on(value: ast.expr, names: Collection[str], functions: re.Pattern[str]) -> bool:
    """Return whether an expression uses one of the names or functions."""
    called = (split_dotted_name(node.func)[-1:] for node in ast.walk(value) if isinstance(node, ast.Call))
    is_derived = any(isinstance(node, ast.Name) and node.id in names for node in ast.walk(value))
    return is_derived or any(functions.fullmatch("".join(name)) for name in called)
