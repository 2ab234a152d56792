"""Finds everything that a function's result depends on, and computes a digest for each of these parts.

The parts are the function's bytecode and closure, the globals that it uses, and the syntax trees of the program's own
modules that it can reach. The script counts only through the functions and globals that are used, so that an edit of
the rest changes nothing. Installed libraries count only by name.

`Doubt` is raised if the code may depend on something that cannot be found. A *label* is the name of a part or of a
namespace, as users see it. A *query* is a string such as "x > @LIMIT", with which pandas reads a variable by name. An
*evaluator* is a function such as `get_type_hints`, which reads the globals that annotations name. These are the
*hinted* globals. A scope is *versioned* if the user has given a `version`, which then stands for the code.
"""

import ast
import dis
import inspect
import os
import re
import sys
from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence, Set
from contextlib import contextmanager
from functools import cached_property, lru_cache
from hashlib import file_digest, sha256
from importlib.util import find_spec
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final, NamedTuple

from ..common.moved import get_stored_name
from ..sources import modules
from ..sources.modules import Source, Sources, attributes_of, codes_in, script
from .code.constants import ATOMS, LOOK_UPS, find_query_variables, names_in_strings
from .code.hints import EVALUATORS, find_hinted_globals, read_annotations
from .code.surroundings import imports_of
from .declarations import drop_random_hash, has_factory, is_generated, list_declarations
from .objects import definitions, namesakes
from .objects.digests import Digester, Doubt, combine_digests, digest_of_atoms

# Code that uses one of these names can reach code or variables that nothing else names.
_OPAQUE_BUILTINS: Final = frozenset({"eval", "exec", "globals", "__import__"})
_OPAQUE_NAMES: Final = frozenset(
    {"import_module", "resolve_name", "run_path", "run_module", "spec_from_file_location", "f_globals", "pydoc"}
)
_IMPORTERS: Final = frozenset({"importlib:import_module", "pkgutil:resolve_name", "pydoc:locate", "runpy:run_path"})
# Loading a pickle imports the modules that the pickle names, and no code mentions them.
_UNPICKLERS: Final = frozenset({"pickle", "_pickle", "cloudpickle", "dill", "joblib", "torch", "shelve"})
_OPAQUE_IMPORT: Final = re.compile(rb"\b(import_module|__import__|run_path|run_module|spec_from_file_location)\(")
_ANY_ATTRIBUTE: Final = frozenset({"getattr", "vars", "__dict__", "attrgetter", "methodcaller"})
# These class attributes are caches or positions, which differ between two runs of the same program.
_UNSTABLE: Final = re.compile(
    "__(module|doc|dict|weakref|slotnames|firstlineno|signature|annotat.*|pydantic_(?!fields__).*)__$|_abc_impl$"
    "|__classdictcell__$"
)
_HEAP_TYPE: Final = 1 << 9  # the flag of classes that were created at run time
FUNCTION_LABEL: Final = "the function"  # the part for the function itself

Parts = dict[str, bytes]  # digests by a description for users, such as "the module helpers"
ReadSources = Callable[[Collection[str]], Sources]  # returns at least the sources of the named modules that are loaded


class Scope(NamedTuple):
    """The settings that decide what belongs to a function's code.

    `read` returns the sources that the jobs will run. `task_module` is the module of a task: its package counts even if
    it is installed, and if it is the script, it counts as a module, because pools import it. With `is_versioned`, the
    user's functions and classes count only by name. With `has_argv`, jobs see this program's `sys.argv`. With
    `has_bundle`, `read` returns all modules of the program. With `is_stateless`, calls are pickled without the state of
    the program's modules. `evaluates_hints` returns whether the call's function may evaluate annotations.
    `hinted` collects the globals that such calls of one executor send. They stay in the workers, so they also count for
    later calls with the same annotations.
    """

    read: ReadSources
    task_module: str = ""
    is_versioned: bool = False
    has_argv: bool = False
    has_bundle: bool = False
    is_stateless: bool = False
    evaluates_hints: Callable[[], bool] = lambda: False
    hinted: set[str] | None = None

    def select_hinted(self, cls: type) -> set[str]:
        """Return the globals in the annotations of a class that count for the call, and remember them."""
        if self.hinted is None or self.is_versioned:
            return set()
        names = find_hinted_globals(cls)
        if not names:
            return set()

        if self.evaluates_hints():
            self.hinted.update(names)
        return names & self.hinted


def read_loaded_sources(names: Collection[str]) -> Sources:
    """Return the sources from which this process has imported the named modules."""
    return modules.sources_of({name: sys.modules[name] for name in names if name in sys.modules})


def digest_of_parts(parts: Parts) -> bytes:
    return _digest_of_items(frozenset(parts.items()))


@lru_cache(maxsize=16)  # Each `submit` of a loop has the same parts. There may be thousands, so few are kept.
def _digest_of_items(items: frozenset[tuple[str, bytes]]) -> bytes:
    return combine_digests("parts", [combine_digests(name, [digest]) for name, digest in sorted(items)])


@contextmanager
def doubt_on_error(subject: str) -> Iterator[None]:
    """Turn any exception of the block into a Doubt about `subject`. Pickling methods can raise anything."""
    try:
        yield
    except Doubt:
        raise
    except Exception as error:
        raise Doubt(f"{subject} has no fingerprint ({type(error).__name__}: {error})") from error


class ArgumentDigest(NamedTuple):
    """The digest of a call's arguments, whether they are plain data, and whether an order of items may count in it."""

    digest: bytes
    is_plain: bool
    has_order: bool


class Fingerprint:
    """The parts of one function, as they are at this moment. Raises Doubt.

    For a class or a function in an argument, `callee` has the names in the code that receives it.
    """

    def __init__(
        self, function: Any, scope: Scope, label: str = FUNCTION_LABEL, callee: Set[str] | None = None
    ) -> None:
        """Follow all references from `function`, and compute its parts and its digest."""
        walker = _CodeWalker(scope, callee)
        self.parts = walker.parts_of(function, label)
        self._handwritten_names = walker.handwritten_names  # the names that occur in the user's code
        self.late_modules = walker.late_modules  # Their source counts, but not the values of their globals.
        self.digest = digest_of_parts(self.parts)
        self.function = function
        self._scope = scope
        self._sentinels = walker.sentinels
        # `_unread` has the globals that a query could read, but that are not among the parts.
        self._unread = walker.unread_globals()
        self._argument_digests: dict[object, bytes] = {}  # the digests of the classes and functions in arguments
        self.argument_code: dict[object, bytes] = {}  # the same for the arguments of the latest call

    def of_arguments(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> ArgumentDigest:
        """Return the digest of a call's arguments. Raises Doubt."""
        self.argument_code = {}
        # The order of the keywords counts only if the function can see it, through `**kwargs`.
        if len(kwargs) > 1 and self._sees_order_of_keywords:
            names = [*kwargs]
        else:
            names = sorted(kwargs)
        return self._digest_arguments(args, kwargs, names, ignores_order=False)

    def of_unordered_arguments(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
        """Return a digest of arguments that ignores the order of keywords, dictionaries and arrays. Raises Doubt."""
        return self._digest_arguments(args, kwargs, sorted(kwargs), ignores_order=True).digest

    def of_brought_classes(self, classes: Collection[type]) -> bytes:
        """Return a digest of the classes in the results of a call's parents, if it may evaluate their annotations."""
        return b"".join(sorted(map(self._digest_code, filter(self._scope.select_hinted, classes))))

    @cached_property
    def _sees_order_of_keywords(self) -> bool:
        try:
            return any(
                parameter.kind is parameter.VAR_KEYWORD
                for parameter in inspect.signature(self.function).parameters.values()
            )
        except TypeError, ValueError:  # The function has no signature, as `dict` has none.
            return True
        except NameError:  # An annotation cannot be evaluated. Another answer would change the ids of stored calls.
            return True

    def _digest_arguments(
        self, args: Sequence[Any], kwargs: Mapping[str, Any], names: list[str], ignores_order: bool
    ) -> ArgumentDigest:
        """Return the digest of arguments, with the keywords in the order of `names`.

        Raises Doubt if a value has no digest, or if it is a query that reads a global outside the fingerprint.
        """
        # Put the call into one flat tuple: the number of positional arguments, these arguments, the keywords and their
        # values.
        flat = (len(args), *args, *names, *map(kwargs.get, names))
        has_keyword_order = len(names) > 1 and names != sorted(names)

        # Simple values such as numbers and strings have a faster digest. It does not look for queries.
        if not self._unread and (digest := digest_of_atoms(flat)) is not None:
            return ArgumentDigest(digest, is_plain=True, has_order=has_keyword_order)

        walker = _ArgumentWalker(self._digest_code, self._sentinels, ignores_order)
        with doubt_on_error("an argument"):
            digest = walker.digest(flat)

        # Release 0.8.0 sent a dataclass with a `default_factory` incorrectly, so its results must not match. Mixing in
        # a fixed word changes the digest.
        covers_script_classes = not self._scope.is_versioned and not self._scope.task_module
        if covers_script_classes and any(map(_is_class_with_factory, flat)):
            digest = combine_digests("markers", [digest])  # The code can call a class that it gets, without naming it.

        # `_unread` has the globals that are not among the parts. If a query reads one, it is not sent with the call, so
        # the worker has whatever value an earlier call has left there.
        if queried_names := self._unread.intersection(find_query_variables(walker.queries)):
            raise Doubt(f"a query in its arguments reads the global {min(queried_names)}")
        return ArgumentDigest(digest, walker.is_plain, walker.has_order or has_keyword_order)

    def forget_arguments(self) -> None:
        """Drop the cached digests of classes and functions in arguments, because the user's code has run since."""
        self._argument_digests.clear()

    def _digest_code(self, value: FunctionType | type | ModuleType) -> bytes:
        if value not in self._argument_digests:
            fingerprint = Fingerprint(value, self._scope, "an argument", callee=self._handwritten_names)
            self._argument_digests[value] = fingerprint.digest
        self.argument_code[value] = self._argument_digests[value]
        return self._argument_digests[value]


class _ArgumentWalker(Digester):
    def __init__(self, of_code: Callable[[Any], bytes], sentinels: dict[int, int], ignores_order: bool) -> None:
        super().__init__(ignores_order, sentinels)
        self._of_code = of_code

    def of_code(self, value: FunctionType | type | ModuleType) -> bytes:
        return self._of_code(value)


class _CodeWalker(Digester):
    """Follows all references from one function. The order of dictionaries counts, since code may depend on it."""

    def __init__(self, scope: Scope, callee: Set[str] | None) -> None:
        super().__init__(ignores_order=False)
        self._scope = scope
        self._is_argument = callee is not None
        self._had_copies = callee is not None or scope.is_stateless  # See `list_declarations`.
        self.sends_definitions = not scope.task_module
        self._package = ""  # the top-level package of a task, which counts as the user's code even if it is installed
        if scope.task_module:
            self._package = _name_of(sys.modules.get(scope.task_module)).partition(".")[0]

        # The result, and the work that remains.
        self._parts: Parts = {}
        self._labels: dict[int, str] = {}  # by the id of a namespace
        self._pending_globals: deque[tuple[dict[str, Any], str]] = deque()  # as (namespace, name)
        self._ever_queued: set[tuple[int, str]] = set()  # as (id of namespace, name)
        self._classes: list[type] = []  # the classes of the script that were reached
        self._functions: list[FunctionType] = []  # the functions of the script that were reached, except methods

        # The user's code that was reached, and the names in it.
        self._codes: list[CodeType] = []
        self._names: set[str] = set()  # all variable and attribute names
        self.handwritten_names = {*(callee or ())}  # the `_names` that are not from generated methods, and `callee`
        self._used_globals: set[str] = set()  # the globals that the code loads, and the name of the call's function
        self._query_namespaces: list[dict[str, Any]] = []  # of the functions that may run a query of pandas

        # The modules that were reached.
        self._module_labels: dict[str, str] = {}  # the labels of the user's modules, by their names
        self._module_namespaces: list[dict[str, Any]] = []  # of the user's modules that are used as objects
        self._late_imports: set[str] = set()  # the modules that functions import when they run
        self.late_modules: list[str] = []  # the user's modules that these imports lead to
        self._libraries: set[str] = set()  # by their top-level packages

    def parts_of(self, value: Any, label_of_value: str) -> Parts:
        """Return the digests of a value, of the globals that it reaches and of the user's modules, by their labels.

        If the scope is versioned, the value itself is the only part.
        """
        if isinstance(value, ModuleType):  # The code that receives a module may use any of its attributes.
            self._names |= _ANY_ATTRIBUTE
        if type(value) is FunctionType and not self._is_argument:
            self._used_globals.add(value.__name__)

        with doubt_on_error(label_of_value):
            self._parts[label_of_value] = self.digest(value)
        if self._scope.is_versioned:
            return self._parts

        # Digesting a global may queue more globals.
        while self._pending_globals or self._refill_queue():
            namespace, name = self._pending_globals.popleft()
            label = f"the value of {name} in {self._label(namespace)}"
            with doubt_on_error(label):
                self._parts[label] = self.digest(modules.resolve_global(namespace, name))

        self._add_sources()
        return self._parts

    def _refill_queue(self) -> bool:
        """Look for globals that the code uses indirectly, until a step has queued some. Return whether one has."""
        return (
            self._queue_attributes()
            or self._queue_settings()
            or self._queue_queried()
            or self._add_signatures()
            or self._add_declarations()
        )

    def unread_globals(self) -> frozenset[str]:
        """Return the globals that a query could read, and that are not among the parts."""
        return frozenset(
            name
            for namespace in self._query_namespaces
            for name in namespace
            if (id(namespace), name) not in self._ever_queued
        )

    def of_code(self, value: FunctionType | type | ModuleType) -> bytes:
        """Return the digest of a module, a class or a function. The code of libraries counts only by its name.

        Raises Doubt for a function that imports modules by name.
        """
        if isinstance(value, ModuleType):
            return self._digest_module(value)

        # A class that is written in C (static), or anything that can be imported from a library, counts by its name.
        home = attributes_of(sys.modules.get(value.__module__))
        is_static = isinstance(value, type) and not value.__flags__ & _HEAP_TYPE
        is_own = bool(home) and self._record_namespace(home)
        if is_static or (not is_own and _resolve_qualname(home, value.__qualname__) is value):
            return self._digest_by_name(value)

        # Anything else counts by its contents.
        module = self._label(home) if is_own else value.__module__
        name = f"{module}:{value.__qualname__}"
        if isinstance(value, type):
            return namesakes.record_class(value, self._digest_class(value, name))

        # A `singledispatch` function counts by its implementations. Its closure has a cache, and `name` has its module.
        if definitions.is_dispatcher(value):
            implementations, attributes = definitions.dispatcher_state(value)
            other_attributes = [(key, attribute) for key, attribute in attributes.items() if key != "__module__"]
            return self.of_all(name, implementations, other_attributes)
        return self._digest_function(value, name)

    def _digest_module(self, module: ModuleType) -> bytes:
        """Return the digest of a module's name. Remember a module of the user, whose attributes count too."""
        namespace = attributes_of(module)
        is_own = self._record_namespace(namespace)
        # A package without `__init__.py` has no code of its own, but the user's modules may be its attributes.
        is_namespace_package = not namespace.get("__file__") and "__path__" in namespace
        if is_own or is_namespace_package:
            self._module_namespaces.append(namespace)
            return combine_digests(f"module {self._label(namespace)}", ())
        return combine_digests(f"module {get_stored_name(str(namespace.get('__name__')))}", ())

    def _digest_by_name(self, value: FunctionType | type) -> bytes:
        """Return the digest of a library's function or class. Raises Doubt if it imports modules by name."""
        name = f"{value.__module__}:{value.__qualname__}"
        if name in _IMPORTERS and not self._scope.is_versioned:
            raise Doubt(f"the code uses {value.__qualname__}, so it may run any other code")

        self._libraries.add(str(value.__module__).partition(".")[0])
        return combine_digests(name, ())

    def _digest_class(self, cls: type, name: str) -> bytes:
        if self._scope.is_versioned:
            return combine_digests(name, ())
        if self.sends_definitions and cls.__module__ == "__main__":
            self._classes.append(cls)
        attributes = sorted((key, value) for key, value in vars(cls).items() if not _UNSTABLE.match(key))
        return self.of_all(name, type(cls), cls.__bases__, attributes)

    def _digest_function(self, function: FunctionType, name: str) -> bytes:
        """Return the digest of a function's closure, defaults, attributes and bytecode.

        For the user's own function, also queue the globals that it uses. In a versioned scope, no globals are queued,
        and only the bytecode of lambdas counts.
        """
        code = function.__code__
        namespace = function.__globals__
        cells = [_read_cell(cell) for cell in function.__closure__ or ()]
        values_digest = self.of_all(name, cells, function.__defaults__, function.__kwdefaults__, vars(function))

        if self._scope.is_versioned and code.co_name != "<lambda>":
            return values_digest
        if not self._scope.is_versioned and self._record_namespace(namespace):
            name = self._label(namespace)
            self._follow(code, namespace)
            # Note the script's top-level functions, whose annotations `_add_signatures` may add.
            if self.sends_definitions and function.__module__ == "__main__" and "." not in function.__qualname__:
                self._functions.append(function)
        return combine_digests(name, [values_digest, _digest_of_bytecode(drop_random_hash(code))])

    def _follow(self, code: CodeType, namespace: dict[str, Any]) -> None:
        """Record the globals, attributes and imports that one of the user's functions uses, and queue these globals.

        Raises Doubt if the function can reach code or variables without naming them.
        """
        loaded_globals, names = _names_in(code)  # the globals that it loads, and all its global and attribute names
        _check_hidden_uses(code, namespace)

        if LOOK_UPS & names:  # The function may run a query.
            if _builds_reference(code):
                raise Doubt(f"{code.co_qualname} builds a query that may read any variable")
            self._query_namespaces.append(namespace)

        # Record the names for the later steps. Generated code, such as a dataclass's methods, is not handwritten.
        self._names |= names
        self._used_globals.update(loaded_globals)
        self._codes.append(code)
        if not is_generated(code):
            self.handwritten_names |= names - {"type"}
            if "type" in loaded_globals:  # The builtin may build an object, but a field of that name does not.
                self.handwritten_names.add("type")
        self._late_imports |= imports_of(code)

        # Queue the globals that the code loads, and those that its strings may name in a query.
        for name in (*loaded_globals, *sorted(names_in_strings(code))):
            self._queue_global(namespace, name)

    def _queue_global(self, namespace: dict[str, Any], name: str) -> None:
        """Queue a global to be digested, unless it is missing, has a special name or was queued before."""
        is_special = name.startswith("__") and name.endswith("__") and name != "__getattr__"
        if name in namespace and not is_special and (id(namespace), name) not in self._ever_queued:
            self._ever_queued.add((id(namespace), name))
            self._pending_globals.append((namespace, name))

    def _queue_attributes(self) -> bool:
        """Queue the attributes of the user's modules that the code may read, and return whether any are new."""
        reads_any_attribute = not self._names.isdisjoint(_ANY_ATTRIBUTE)
        for namespace in self._module_namespaces:
            names = {*namespace}
            if not reads_any_attribute:
                names &= {*self._names, "__getattr__"}
            for name in sorted(names):
                self._queue_global(namespace, name)
        return bool(self._pending_globals)

    def _queue_queried(self) -> bool:
        """Queue the globals that strings such as "x > @LIMIT" refer to, and return whether any are new."""
        for namespace in self._query_namespaces:
            for name in sorted(find_query_variables(self.queries)):
                self._queue_global(namespace, name)
        return bool(self._pending_globals)

    def _add_declarations(self) -> bool:
        """Add a part for the declarations of each of the script's classes, and return whether globals were queued.

        Declarations are what a class has besides its attributes, such as annotations and a docstring. They count only
        if the code can see them.
        """
        while self._classes:
            cls = self._classes.pop(0)
            label = f"the declaration of {cls.__qualname__}"
            with doubt_on_error(label):
                if hinted := self._scope.select_hinted(cls):
                    # The evaluator may be in code that this walk does not reach.
                    self.handwritten_names.add("get_type_hints")
                    # The fields of a pydantic model already count with their evaluated annotations.
                    if "__pydantic_fields__" not in vars(cls):
                        self._queue_hinted(hinted)

                if declarations := list_declarations(cls, self.handwritten_names, self._had_copies):
                    # Two classes may have the same name, so the digest includes any earlier part with this label.
                    self._parts[label] = self.of_all("", self._parts.get(label), declarations)
        return bool(self._pending_globals)

    def _add_signatures(self) -> bool:
        """Add a part for the annotations of the script's functions, and return whether globals were queued.

        This happens only if the code uses an evaluator of annotations, such as `get_type_hints`.
        """
        while self._functions and self.handwritten_names & (EVALUATORS - {"TypeAdapter"}):
            function = self._functions.pop(0)
            if self._is_only_called(function):
                continue

            label = f"the declaration of {function.__name__}"
            with doubt_on_error(label):
                if annotations := [*read_annotations(function).items()]:
                    # Two functions may have the same name, so the digest includes any earlier part with this label.
                    self._parts[label] = self.of_all("", self._parts.get(label), annotations)
                    self._queue_hinted(find_hinted_globals(function))  # Another call may have sent them.
        return bool(self._pending_globals)

    def _is_only_called(self, function: FunctionType) -> bool:
        """Return whether a function is only ever called by its global name, so that no evaluator can get it."""
        name = function.__name__
        if name not in self._used_globals or any(name in _find_passed_globals(code) for code in self._codes):
            return False
        return function.__globals__.get(name) is function

    def _queue_hinted(self, names: Collection[str]) -> None:
        """Queue the globals that annotations name, except those that cannot be sent."""
        from .objects.pickling import try_dump  # imported here because cloudpickle is slow to import

        main = vars(sys.modules["__main__"])
        sends_state = not self._scope.is_stateless
        for name in sorted(names):
            if (id(main), name) not in self._ever_queued and try_dump(main[name], sends_state):
                self._queue_global(main, name)

    def _queue_settings(self) -> bool:
        """Queue the globals that the user's modules pass to calls on import, as in `random.seed(SEED)`.

        Return whether any globals are queued.
        """
        for name, source in sorted(read_loaded_sources(self._module_labels.keys() - {self._scope.task_module}).items()):
            namespace = attributes_of(sys.modules[name])
            used_names = _names_in_calls(source.text)
            if "argv" in used_names:  # Reading `sys.argv` makes the command line count.
                self._names.add("argv")
            for variable in used_names:
                if variable in namespace and type(namespace[variable]) in ATOMS:  # Only simple values count.
                    self._queue_global(namespace, variable)
        return bool(self._pending_globals)

    def _record_namespace(self, namespace: dict[str, Any]) -> bool:
        """Record that code from this namespace is used, and return whether it is the user's own code.

        A compiled extension that the user has built counts as a library, but the digest of its file becomes a part.
        """
        name = str(namespace.get("__name__"))
        path = namespace.get("__file__")
        if attributes_of(sys.modules.get(name)) is not namespace:  # The code was generated, or loaded from a path.
            return True

        # The script counts only through its functions and globals, unless it is a task's module, which pools import.
        if name == "__main__" and self._scope.task_module != name:
            return True
        if name == "__main__" or (isinstance(path, str) and modules.is_own(name, path, self._package)):
            self._module_labels[name] = self._label(namespace)
            return True

        # Anything else is a library.
        self._libraries.add(name.partition(".")[0])
        label = f"the compiled module {name}"
        if isinstance(path, str) and label not in self._parts and modules.is_own_extension(name, path):
            self._parts[label] = digest_of_file(path)
        return False

    def _label(self, namespace: dict[str, Any]) -> str:
        """Return a name for a namespace that is the same in the submitter and in the pool."""
        if id(namespace) in self._labels:
            return self._labels[id(namespace)]

        label = str(namespace.get("__name__"))
        module = sys.modules.get(label)
        if attributes_of(module) is not namespace:
            label = f"{label} ({len(self._labels)})"  # The namespace is not a module's, so its name may be taken.
        elif label == self._scope.task_module:
            label = _name_of(module)
        if label == "__main__":
            label = "the script"

        self._labels[id(namespace)] = label
        return label

    def _add_sources(self) -> None:
        """Add a part for the source of each of the user's modules that the code can reach, and for the command line.

        The command line counts only if the code may read it. Raises Doubt if a source cannot be read, or if a module
        may run any code.
        """
        sources = self._scope.read({*self._module_labels, *self._late_imports} - {"__main__"})
        roots = self._select_reached_sources(sources)

        # The functions of modules that are imported only when the job runs were not visited, so search their text.
        late_sources = modules.collect_reachable({}, self._late_imports, sources, self._package)
        self.late_modules = sorted(late_sources)
        for name, source in sorted(late_sources.items()):
            if match := _OPAQUE_IMPORT.search(_normalize_source(source.text)):
                raise Doubt(f"the module {name} uses {match[1].decode()}, so it may run any code")

        # Add all that these modules import. A pickle may name any module, so all modules count if the code loads one.
        reached = late_sources | modules.collect_reachable(roots, (), sources, self._package)
        loads_pickles = _UNPICKLERS & (self._libraries | self._late_imports) or "read_pickle" in self._names
        if loads_pickles and self._scope.has_bundle:
            reached |= sources
        for name, source in reached.items():
            self._parts[f"the module {name}"] = sha256(_normalize_source(source.text)).digest()

        if self._scope.has_argv and self._may_read_argv(late_sources):
            self._parts["the command line"] = self.digest(sys.argv[1:])

    def _select_reached_sources(self, sources: Sources) -> Sources:
        """Return the normalized source of each module whose code was reached, by its label. Raises Doubt."""
        reached: Sources = {}
        for name, label in self._module_labels.items():
            source = script() if name == "__main__" else sources.get(name)
            if source is None:
                raise Doubt(f"the source of {label} cannot be read")
            reached[label] = Source(source.path, _normalize_source(source.text))
        return reached

    def _may_read_argv(self, late_sources: Sources) -> bool:
        """Return whether the reached code, or a module that it imports late, seems to read the command line."""
        if not self._names.isdisjoint({"argv", "parse_args", "parse_known_args"}):
            return True
        return any(re.search(b"argv|parse_", source.text) for source in late_sources.values())


def _check_hidden_uses(code: CodeType, namespace: dict[str, Any]) -> None:
    """Raise Doubt if a function with the globals `namespace` can reach code or variables without naming them."""
    loaded_globals, names = _names_in(code)
    # A builtin such as `eval` does not count if a global of the same name hides it.
    opaque_builtins = _OPAQUE_BUILTINS.intersection(loaded_globals).difference(namespace)
    opaque_names = opaque_builtins | (_OPAQUE_NAMES & names)
    if opaque_names or {"sys", "modules"} <= names:
        name = min(opaque_names, default="sys.modules")
        raise Doubt(f"{code.co_qualname} uses {name}, so it may run any code or read any variable")

    if {"sys", "path"} <= names:
        missing = [name for name in imports_of(code) if not _can_import(name)]
        if missing:
            raise Doubt(f"{code.co_qualname} imports {min(missing)} from a directory that it adds to sys.path")


def digest_of_file(path: str) -> bytes:
    """Return the digest of a file's contents. A large file is read again only if its size or its times change."""
    status = os.stat(path)
    if status.st_size < 1 << 20:  # `__wrapped__` bypasses the cache.
        return _read_digest.__wrapped__(path, ())
    return _read_digest(path, (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns))


@lru_cache(maxsize=1_000)
def _read_digest(path: str, stamp: tuple[int, ...]) -> bytes:
    with open(path, "rb") as file:
        return file_digest(file, "sha256").digest()


def _name_of(module: ModuleType | None) -> str:
    """Return the name under which a module can be imported, even if it runs as the script."""
    namespace = attributes_of(module)
    for name in (namespace.get("__name__"), getattr(namespace.get("__spec__"), "name", None)):
        if isinstance(name, str) and not name.startswith("__"):
            return name
    return os.path.splitext(os.path.basename(str(namespace.get("__file__", "__main__"))))[0]


def _builds_reference(code: CodeType) -> bool:
    """Return whether a function has a string such as "x > @" or "x > @{}", to which it adds a variable's name."""
    strings = (string for inner in codes_in(code) for string in inner.co_consts if isinstance(string, str))
    return any(re.search(r"[^\w.]@($|[{%])", string) for string in strings)


def _can_import(name: str) -> bool:
    top = name.partition(".")[0]
    return not top or top in sys.modules or find_spec(top) is not None


@lru_cache(maxsize=10_000)
def _names_in_calls(text: bytes) -> tuple[str, ...]:
    """Return the variable and attribute names in the calls that a module makes only for their side effects."""
    try:
        tree = ast.parse(text)
    except SyntaxError, ValueError:
        return ()

    names = []
    expressions = [statement for statement in tree.body if isinstance(statement, ast.Expr)]
    for expression in expressions:
        for node in ast.walk(expression):
            if isinstance(node, ast.Name):
                names.append(node.id)
            elif isinstance(node, ast.Attribute):
                names.append(node.attr)
    return tuple(names)


def _is_class_with_factory(value: Any) -> bool:
    return issubclass(type(value), type) and value.__module__ == "__main__" and has_factory(value)


def _resolve_qualname(namespace: Mapping[str, Any], qualname: str) -> object:
    first, *attributes = qualname.split(".")
    value = namespace.get(first)
    for name in attributes:
        value = getattr(value, name, None)
    return value


def _read_cell(cell: Any) -> tuple[Any, ...]:
    try:
        return (cell.cell_contents,)
    except ValueError:  # The variable has no value yet.
        return ()


@lru_cache(maxsize=10_000)
def _names_in(code: CodeType) -> tuple[tuple[str, ...], frozenset[str]]:
    """Return the globals that a function reads, in order, and all its global and attribute names."""
    codes = [*codes_in(code)]
    instructions = (instruction for inner in codes for instruction in dis.get_instructions(inner))
    loads = ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS")
    used = tuple(dict.fromkeys(instruction.argval for instruction in instructions if instruction.opname in loads))
    return used, frozenset(name for inner in codes for name in inner.co_names)


@lru_cache(maxsize=10_000)
def _find_passed_globals(code: CodeType) -> frozenset[str]:
    """Return the globals that a function loads without calling them. For a call, the lowest bit of `arg` is set."""
    loads = (
        instruction
        for inner in codes_in(code)
        for instruction in dis.get_instructions(inner)
        if instruction.opname == "LOAD_GLOBAL"
    )
    return frozenset(instruction.argval for instruction in loads if not (instruction.arg or 0) & 1)


@lru_cache(maxsize=10_000)
def _digest_of_bytecode(code: CodeType) -> bytes:
    """Return a digest of a function's instructions, without its file name and line numbers."""
    signature = code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount, code.co_flags
    names = code.co_names, code.co_varnames, code.co_freevars, code.co_cellvars
    text = ascii((sys.implementation.cache_tag, signature, names, code.co_code, code.co_exceptiontable))
    return combine_digests(text, map(_digest_of_constant, code.co_consts))


def _digest_of_constant(value: Any) -> bytes:
    if isinstance(value, CodeType):
        return _digest_of_bytecode(value)
    if isinstance(value, tuple):
        return combine_digests("tuple", map(_digest_of_constant, value))
    if isinstance(value, frozenset):
        return combine_digests("set", sorted(map(_digest_of_constant, value)))
    if type(value) is int:  # Python refuses to print very large integers as decimals.
        return combine_digests(hex(value), ())
    return combine_digests(ascii(value), ())


@lru_cache(maxsize=10_000)
def _normalize_source(text: bytes) -> bytes:
    """Return a module's source without comments, layout and the block under `if __name__ == "__main__":`."""
    try:
        tree = ast.parse(text)
        tree.body = [statement for node in tree.body for statement in _drop_main_guard(node)]
        return ast.unparse(tree).encode(errors="backslashreplace")
    except SyntaxError, ValueError, RecursionError:
        return text


def _drop_main_guard(node: ast.stmt) -> list[ast.stmt]:
    match node:
        case ast.If(ast.Compare(ast.Name("__name__"), [ast.Eq()], [ast.Constant("__main__")]), _, otherwise):
            return otherwise
    return [node]
