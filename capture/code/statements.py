"""Reads what the top-level statements of the script or notebook have done to the modules that it imports.

Workers do not run these statements. Comparing the state of every library instead would take too long, and would find
many differences that do not matter. `read_facts` has read the syntax of each cell, and this module looks up its names.

A *key* is the path from a module to a value, such as `("config", "RUN", "['solver']")`. The *home* of an object is the
key from which the script has imported it. A *setter* is a function whose name suggests that it changes a setting.
"""

import ast
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any, Final

from ...sources.modules import attributes_of, find_user_modules
from .executed_calls import list_executed_targets
from .facts import Call, read_facts
from .keys import CACHE, CALLED, MISSING, Key, has_identity, value_at
from .script import list_cells, split_dotted_name, top_level

_HARMLESS: Final = frozenset({
    "int", "float", "str", "bool", "dict", "len", "Path", "os.path.join", "os.getenv", "os.environ.get",
})  # fmt: skip
_ALIAS_DEPTH_MAX: Final = 5


def home_of(value: object, depth: int = 0) -> Key | None:
    """Return the key from which the script has imported an object, or None if it has not.

    `depth` counts the aliases that were followed, which limits the recursion through `key_of`.
    """
    # Look among the globals of the imported modules. The numbers of modules and of notebook cells are passed only to
    # make the caches expire.
    key = _index_homes(len(sys.modules), len(list_cells())).get(id(value))

    # Otherwise, the object may be an alias: a global of the script such as `solver = config.RUN["solver"]`.
    if key is None and (aliases := _collect_aliases(len(list_cells()))) and depth < _ALIAS_DEPTH_MAX:
        main = attributes_of(sys.modules["__main__"])
        for alias, right_side in aliases.items():
            # A right side that starts at the object itself would lead back here.
            if main.get(alias, MISSING) is value and main.get(right_side[0]) is not value:
                key = key_of(right_side, depth + 1)
                break

    # The key counts only if it still leads to this object.
    if key is None or key[0] == "__main__" or value_at(key) is not value:
        return None
    return key


def list_assigned_keys() -> list[Key]:
    """Return the attributes of imported things that the script assigns to, or whose items it assigns to."""
    keys = (key_of(names) for facts in read_facts() for names in facts.assigned)
    return [*dict.fromkeys(key for key in keys if key is not None and len(key) > 1)]


def list_executed_keys() -> list[Key]:
    """Return the assigned keys, without those whose statements have not run yet or are in a skipped branch."""
    keys = map(key_of, list_executed_targets())
    return [*dict.fromkeys(key for key in keys if key is not None and len(key) > 1)]


def setter_calls() -> Iterator[tuple[Key, Call]]:
    """Yield the statements so far that look as if they change a setting, each with the key of its function."""
    all_facts = read_facts()
    line = _current_line()
    for facts in all_facts:
        for call in facts.setters:
            has_run = facts is not all_facts[-1] or call.node.lineno < line
            if has_run and (key := key_of(call.names)):
                yield key, call


def list_called_keys() -> list[Key]:
    """Return the imported functions that the script calls anywhere."""
    return [*filter(None, map(key_of, {names for facts in read_facts() for names in facts.called}))]


def seeds_at_top_level() -> set[str]:
    """Return the packages whose functions the script has called with a seed so far, such as "numpy"."""
    calls = (key for key, call in setter_calls() if "seed" in key[-1] and (call.node.args or call.node.keywords))
    return {key[0].partition(".")[0] for key in calls}


def list_imported_modules() -> tuple[list[str], set[str]]:
    """Return the modules that the script has imported, and those among them whose names it never uses."""
    all_facts = read_facts()
    imported = [name for facts in all_facts for name in facts.imported if name in sys.modules]
    if len(all_facts) > 1:  # A notebook usually imports in one cell what it uses in another.
        all_facts = read_facts(["\n".join(list_cells())])
    return [*dict.fromkeys(imported)], {*all_facts[0].unused}


def arguments_of(call: Call) -> tuple[list[Any], dict[str, Any], list[Any]] | None:
    """Return the arguments and keywords of a call, and a list with what it decorates, or None if these are unknown.

    Arguments are evaluated again, which is only harmless if they call nothing but simple conversions.
    """
    main = attributes_of(sys.modules["__main__"])
    node = call.node
    # A decorator applies to the global with that name, which must still be the decorated definition.
    decorated = [main.get(call.decorated)] if call.decorated else []
    if not call.is_certain or _has_side_effects(node):
        return None
    if any(getattr(definition, "__name__", "") != call.decorated for definition in decorated):
        return None

    # Evaluate the call in the script's globals, with a lambda that returns its arguments in place of the function.
    gather = ast.Call(
        ast.parse("lambda *args, **keywords: ([*args], keywords)", mode="eval").body, node.args, node.keywords
    )
    with suppress(Exception):  # A name may have been deleted since.
        args, keywords = eval(compile(ast.fix_missing_locations(ast.Expression(gather)), "<script>", "eval"), main)
        return args, keywords, decorated
    return None


def _has_side_effects(call: ast.Call) -> bool:
    """Return whether the arguments of a call contain a `:=`, or a call other than a simple conversion."""
    arguments = ast.List([*call.args, *(keyword.value for keyword in call.keywords)], ast.Load())
    for node in top_level(arguments):
        if isinstance(node, ast.NamedExpr):
            return True
        if isinstance(node, ast.Call) and ".".join(split_dotted_name(node.func)) not in _HARMLESS:
            return True
    return False


def key_of(names: Key, depth: int = 0) -> Key | None:
    """Return the key for a dotted name of the script, or None if the name does not start at something imported.

    For example, `("np", "random", "seed")` becomes `("numpy.random", "seed")`. `depth` is passed to `home_of`.
    """
    # Find the key of the first name. Modules, classes and functions know where they are from.
    root = value_at(("__main__", names[0]))
    key: Key | None = None
    if issubclass(type(root), ModuleType):
        key = (root.__name__,)
    elif isinstance(root, type | FunctionType | BuiltinFunctionType):
        key = (str(root.__module__), *root.__qualname__.split("."))
    if key is None or value_at(key) is not root:
        key = home_of(root, depth)

    # The result of a cached function is found through that function, even if the script defines it.
    if type(root) is CACHE and names[1:2] == (CALLED,):
        return str(root.__module__), root.__qualname__, *names[1:]
    if key is None or key[0] == "__main__":
        return None
    if len(names) == 1:
        return key

    # Add the names in the middle, starting again at each module. The last name is added without looking it up.
    for name in names[1:-1]:
        inner = value_at((*key, name))
        is_module = type(inner) is ModuleType and inner.__name__ in sys.modules
        key = (inner.__name__,) if is_module else (*key, name)
    return (*key, names[-1])


@lru_cache(maxsize=1)
def _index_homes(module_count: int, cell_count: int) -> dict[int, Key]:
    """Return the key of each global in the user's modules and in the script's imports, by the `id` of its value."""
    homes: dict[int, Key] = {}
    user_modules = [*find_user_modules()]
    imported, _ = list_imported_modules()
    for name in (*user_modules, *imported):
        if name != "builtins":
            for attribute, value in [*attributes_of(sys.modules.get(name)).items()]:
                if has_identity(value) and not attribute.startswith("__"):
                    homes.setdefault(id(value), (name, attribute))
    return homes


@lru_cache(maxsize=1)
def _collect_aliases(cell_count: int) -> dict[str, Key]:
    return {name: names for facts in read_facts() for name, names in facts.aliases.items()}


def _current_line() -> int:
    """Return the line that the script or the notebook's cell is running."""
    frame = sys._current_frames().get(threading.main_thread().ident or 0)
    line = sys.maxsize
    while frame is not None:
        if frame.f_globals is attributes_of(sys.modules.get("__main__")) and frame.f_code.co_name == "<module>":
            line = frame.f_lineno
        frame = frame.f_back
    return line
