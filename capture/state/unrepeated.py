"""Refuses a call if the script has configured one of its libraries in a way that workers do not repeat.

`check_configuration` is the entry point. It never affects a fingerprint. A *setter* is a function whose name matches
SETTER, unless `_is_probably_action` excepts it. Only a setter leads to a refusal. Any other call that may configure a
library gets a warning, because it looks like a harmless call. A *key* is the name of a module, followed by the
attributes that lead to a function.

An assignment to the result of a cached function, such as `settings().rate = 5`, is refused in the same way.
"""

import ast
import os
import re
import sys
from collections.abc import Iterable, Iterator
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any, Final, NamedTuple

from ...common.errors import InvalidArgument
from ...common.warnings import warn, warn_once
from ...sources.modules import collect_reachable
from ..code.constants import ATOMS
from ..code.executed_calls import ExecutedCall, list_executed_calls
from ..code.facts import SETTER
from ..code.keys import CALLED, Key, value_at
from ..code.script import split_dotted_name, top_level
from ..code.statements import arguments_of, key_of, list_assigned_keys, list_executed_keys, setter_calls
from ..objects.contents import Contents, is_own_module
from .libraries import MAY_COMPUTE, find_library_setters, format_target, is_covered
from .pool_values import parse_module
from .reach import Reach
from .settings import NOT_REPEATED, SETTINGS

# These modules and functions act on the world outside the process, or only on the script's own flow of control.
_IGNORED_PACKAGES: Final = frozenset({
    "builtins", "concurrent", "contextlib", "dask", "dotenv", "gc", "importlib", "joblib", "mpi4py", "pathlib",
    "_pytest", "pytest", "seaborn", "shutil", "subprocess", "time", "traceback",
})  # fmt: skip
_OUTPUT: Final = re.compile(r"(im)?(save|write|dump|show|p?print|s?echo)")
# Workers are meant to have their own seeds, numbers of threads and locks, and the level of a log changes no result.
# They get the last two as parts of SETTINGS.
_NEEDLESS: Final = re.compile(
    r".*(seed|[tT]hreads|log_?level|[lL]ogLevel|verbosity).*|set_lock|seterr|set_float32_matmul_precision"
)
_IMPORTED: Final = (ModuleType, type, FunctionType, BuiltinFunctionType)
_warned_packages: Final[set[str]] = set()


class _Statement(NamedTuple):
    """A statement of the script that may configure a library, and that workers do not repeat."""

    key: Key  # the library's function
    call: ExecutedCall  # the script's call of that function, or of one of the user's setters that calls it
    decorated: str = ""  # the name of the function or class, if the call makes a decorator for it

    @property
    def package(self) -> str:
        return _package_of(self.key[0])

    @property
    def names(self) -> set[str]:
        """The name of the library's function, and the name under which the script calls it."""
        return {self.key[-1], split_dotted_name(self.call.node.func)[-1]}

    @property
    def source(self) -> str:
        text = ast.unparse(self.call.node)
        return f"{text}({self.decorated})" if self.decorated else text

    @property
    def is_setter(self) -> bool:
        return bool(SETTER.fullmatch(self.key[-1])) and not _is_probably_action(self.key)

    @property
    def description(self) -> str:
        return f"the call of {ast.unparse(self.call.node.func)} in line {self.call.node.lineno}"


def check_configuration(
    roots: Iterable[Any], sends_state: bool, may_refuse: bool, recipient: str, is_by_name: bool = False
) -> None:
    """Raise InvalidArgument or warn if the workers would run a call without something that the script has configured.

    `roots` are the functions, classes, modules and keys that the call and the initializer use. Workers repeat the
    simple setters of the top level only with `sends_state`. Without `may_refuse`, setters only get a warning too.
    `recipient` names what takes the argument `initializer`. A call that `is_by_name` has no initializer, so its
    modules have to make the setter calls.
    """
    statements = [*_find_statements(sends_state)]
    cached_keys = _find_cached_keys(sends_state)
    if not statements and not cached_keys:
        return

    code = [item for root in roots for item in _list_code(root)]
    reach = Reach(code, homes=(), is_rough=True)
    for key in cached_keys:
        _check_cached_key(key, reach, may_refuse)

    libraries = _list_libraries(reach)
    # The workers make a call themselves if their code has its name, or if that function is the initializer.
    used_names = reach.names | {item.__name__ for item in code if type(item) is FunctionType}
    statements = [statement for statement in statements if used_names.isdisjoint(statement.names)]

    refused = [statement for statement in statements if statement.is_setter and statement.package in libraries]
    if refused and is_by_name:  # The warning remains, because a module may call a setter with other arguments.
        import_names = _find_names_run_on_import(reach.modules)
        refused = [statement for statement in refused if statement.key[-1] not in import_names]
    if refused and may_refuse:
        raise InvalidArgument(
            f"the submitted function uses {refused[0].package}, but the workers do not repeat {refused[0].description}",
            _format_remedy(refused, recipient, is_by_name),
        )

    for statement in statements:
        # A library can affect calls that never name it, for example by patching another one. The functions that have
        # returned, and the setters of the top level, would cause too many such warnings.
        is_top_level_setter = statement.call.is_at_top_level and statement.is_setter
        may_matter = statement.package in libraries or not (statement.call.has_returned or is_top_level_setter)
        if may_matter and statement.package not in _warned_packages:
            _warned_packages.add(statement.package)
            warn(
                f"the workers do not repeat {statement.description}: if the calls need it, make it in a function that "
                "you pass as initializer="
            )


def _find_cached_keys(sends_state: bool) -> list[Key]:
    """Return what the script has assigned in the results of cached functions, unless the workers repeat that."""
    keys = [key for key in list_assigned_keys() if CALLED in key and (key[0] == "__main__" or not sends_state)]
    if not keys:
        return []
    return [key for key in list_executed_keys() if key in keys]


def _check_cached_key(key: Key, reach: Reach, may_refuse: bool) -> None:
    """Raise InvalidArgument if the calls name an attribute of a cached object that the script has assigned.

    They may also read that attribute without its name, so any other use of the object gets a warning.
    """
    function_name = key[key.index(CALLED) - 1]
    attribute = [step for step in key if step.isidentifier()][-1]
    if function_name not in reach.names or attribute in reach.written:
        return

    problem = f"workers fill their own caches, so they do not see the change to {format_target(key)}"
    remedy = "pass the value as an argument, or assign it in a function that you pass as initializer="
    is_reached = key[:2] in reach.values or (key[0] == "__main__" and key[1] in reach.script_globals)
    if may_refuse and is_reached and attribute in reach.names:
        raise InvalidArgument(problem, remedy)
    warn_once(f"{problem}: {remedy}")


def _find_names_run_on_import(modules: list[str]) -> set[str]:
    """Return the names in the code that may run when a pool starts with these modules and with those that they import.

    That is their top level, what it calls, and the decorated functions, which may be hooks of the pool.
    """
    names = set[str]()
    functions = []
    for module in filter(is_own_module, collect_reachable({}, modules)):
        statements = [node for node in parse_module(module) if not _is_main_guard(node)]
        calls = (node for node in top_level(ast.Module(statements, [])) if isinstance(node, ast.Call))
        called = [split_dotted_name(call.func) for call in calls]
        decorated = [(node.name,) for node in statements if isinstance(node, ast.FunctionDef) and node.decorator_list]
        names.update(name for steps in called for name in steps)
        functions += [value_at((module, *steps)) for steps in (*called, *decorated) if steps]
    code = [item for function in functions if callable(function) for item in _list_code(function)]
    return names | Reach(code, homes=(), is_rough=True).names


def _is_main_guard(node: ast.stmt) -> bool:
    return isinstance(node, ast.If) and ast.unparse(node.test) == "__name__ == '__main__'" and not node.orelse


def _format_remedy(statements: list[_Statement], recipient: str, is_by_name: bool) -> str:
    """Return what to write instead. The example has all statements, because any initializer ends the refusal."""
    calls = dict.fromkeys(statement.source for statement in statements if not statement.call.is_context)
    contexts = dict.fromkeys(statement.source for statement in statements if statement.call.is_context)
    remedies = []
    if calls and is_by_name:
        remedies.append(f"move `{'; '.join(calls)}` to the top of the function's module, and restart the pool")
    elif calls:
        remedies.append(f"write `def configure(): {'; '.join(calls)}`, and pass initializer=configure to {recipient}")
    if contexts:
        remedies.append(f"write `with {', '.join(contexts)}:` inside the submitted function")
    exemption = "bundle=False" if is_by_name else "initializer=lambda: None"
    return "; ".join([*remedies, f"if the calls do not need it, pass {exemption}"])


def _find_statements(sends_state: bool) -> Iterator[_Statement]:
    """Yield the statements so far that may configure a library, and that workers do not repeat."""
    top_level_setters = [*setter_calls()]
    for setter_key, setter in top_level_setters:
        if setter.decorated and _may_configure(setter_key) and not (sends_state and arguments_of(setter)):
            call = ExecutedCall(setter.node, is_context=False, is_at_top_level=True, has_returned=False)
            yield _Statement(setter_key, call, setter.decorated)

    for call in list_executed_calls():
        key = _find_key(split_dotted_name(call.node.func))
        if key is None:
            continue
        if not SETTER.fullmatch(key[-1]):
            if _may_configure(key) and _looks_like_configuration(key, call.node):
                yield _Statement(key, call)
        elif is_own_module(key[0]) and type(function := value_at(key)) is FunctionType:
            inner_keys = (change.key for change in find_library_setters(function))
            yield from (_Statement(inner_key, call) for inner_key in inner_keys if _may_configure(inner_key))
        elif _may_configure(key):
            same_setters = (setter for _, setter in top_level_setters if setter.node is call.node)
            if not (sends_state and any(map(arguments_of, same_setters))):
                yield _Statement(key, call)


def _find_key(names: Key) -> Key | None:
    """Return the key for the dotted name of a function, or None if it does not start at something imported."""
    if not names:
        return None
    # A module that a function has imported is no global of the script.
    is_imported_locally = names[0] not in vars(sys.modules["__main__"]) and len(names) > 1 and callable(value_at(names))
    return names if is_imported_locally else key_of(names)


def _may_configure(key: Key) -> bool:
    """Return whether this is a function of a library whose effect workers may need, and do not get as a setting."""
    if is_own_module(key[0]) or CALLED in key or is_covered(key) or _NEEDLESS.fullmatch(key[-1]):
        return False
    function = value_at(key)
    # A library may pass on the function of another module, as in `torch.multiprocessing.set_start_method`.
    origin = str(getattr(function, "__module__", "")).partition(".")[0]
    is_arithmetic = type(function).__name__ == "ufunc"  # as in `numpy.add(a, b, out=c)`
    return key[0].partition(".")[0] not in _IGNORED_PACKAGES and origin not in NOT_REPEATED and not is_arithmetic


def _is_probably_action(key: Key) -> bool:
    """Return whether a function only has the name of a setter, as `matplotlib.pyplot.connect` does.

    An ambiguous name alone is not enough. Methods such as `mimetypes.types_map.update` change results, and so may the
    functions of a library whose ways of configuration are unknown, such as `pydispatch.dispatcher.connect`.
    """
    is_function_of_module = issubclass(type(value_at(key[:-1])), ModuleType)
    return bool(MAY_COMPUTE.fullmatch(key[-1])) and is_function_of_module and _has_settings(key)


def _has_settings(key: Key) -> bool:
    """Return whether workers get the configuration of this function's library as a part of SETTINGS."""
    return any(setting.module == _package_of(key[0]) for setting in SETTINGS.values())


def _looks_like_configuration(key: Key, call: ast.Call) -> bool:
    """Return whether the call of a function that is no setter deserves a warning."""
    is_method = not issubclass(type(value_at(("__main__", split_dotted_name(call.func)[0]))), _IMPORTED)
    if _has_settings(key) or is_method or _OUTPUT.match(key[-1]):
        return False

    # A function that gets an object of the script probably works on that object.
    nodes = (node for argument in (*call.args, *call.keywords) for node in ast.walk(argument))
    values = (value_at(("__main__", node.id)) for node in nodes if isinstance(node, ast.Name))
    return all(issubclass(type(value), (*ATOMS, *_IMPORTED, os.PathLike)) for value in values)


def _list_code(root: Any) -> list[Any]:
    """Return what `Reach` can start from: a key's global, a function, or the code in any other object."""
    if type(root) is tuple:
        return [root[:2]]
    if issubclass(type(root), type | ModuleType | FunctionType):
        return [root]
    return Contents((), root, {}, is_rough=True).code


def _list_libraries(reach: Reach) -> set[str]:
    """Return the packages that the reached code uses, including those of the compiled functions that it names."""
    values = [value_at(("__main__", name)) for name in reach.script_globals]
    values += [contents.value for contents in reach.values.values()]
    modules = [value.__module__ if type(value) is BuiltinFunctionType else type(value).__module__ for value in values]
    return {_package_of(str(module)) for module in (*reach.libraries, *modules)}


def _package_of(module: str) -> str:
    """Return the top-level package of a module. The compiled part of a module, such as `_csv`, counts as `csv`."""
    return module.partition(".")[0].lstrip("_")
