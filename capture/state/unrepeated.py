"""Warns of the script's statements that may configure a library, and that workers do not repeat.

The search covers the functions that the script is running now. It never affects a fingerprint. A *key* is the name of a
module, followed by the attributes that lead to a function. A *setter* is a function whose name matches SETTER.
"""

import ast
import os
import re
import sys
import threading
from collections.abc import Collection, Iterator
from functools import lru_cache
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Final

from ...common.warnings import warn
from ...sources.modules import attributes_of
from ..code.constants import ATOMS
from ..code.statements import SETTER, Key, key_of, script_texts, split_dotted_name, top_level, value_at
from ..objects.contents import is_own_module
from .libraries import is_covered
from .settings import SETTINGS

# These modules and functions act on the world outside the process, or only on the script's own flow of control.
_IGNORED_PACKAGES: Final = frozenset({
    "builtins", "concurrent", "contextlib", "dask", "dotenv", "gc", "importlib", "joblib", "mpi4py", "pathlib",
    "_pytest", "pytest", "seaborn", "shutil", "subprocess", "time", "traceback",
})  # fmt: skip
_OUTPUT: Final = re.compile(r"(im)?(save|write|dump|show|p?print|s?echo)")
_IMPORTED: Final = (ModuleType, type, FunctionType, BuiltinFunctionType)
_warned: Final[set[str]] = set()


def warn_of_statements(repeated: Collection[str]) -> None:
    """Warn about the script's calls that may configure a library, once for each library.

    `repeated` has the names that the calls and their initializer use. A function with such a name causes no warning.
    """
    texts = script_texts()
    main = attributes_of(sys.modules.get("__main__"))
    # A position is a source text, a function and the line up to which it has run. Earlier cells have run to their end.
    positions = [(text, "<module>", sys.maxsize) for text in texts[:-1]]

    # Add the current position of each of the script's functions on the main thread's stack.
    frame = sys._current_frames().get(threading.main_thread().ident or 0)
    while frame is not None:
        if frame.f_globals is main:
            positions.append((texts[-1], frame.f_code.co_name, frame.f_lineno or 0))
        frame = frame.f_back

    for key, call in (statement for position in positions for statement in _find_configuring_calls(*position)):
        if (package := key[0].partition(".")[0]) not in _warned and key[-1] not in repeated:
            _warned.add(package)
            warn(
                f"the workers do not repeat the call of {ast.unparse(call.func)} in line {call.lineno}: if the calls "
                "need it, make it in a function that you pass as initializer="
            )


@lru_cache(maxsize=10_000)
def _find_configuring_calls(text: str | bytes, function: str, line: int) -> list[tuple[Key, ast.Call]]:
    """Return the key and the node of each call before `line` in `function` that may configure a library.

    `function` is "<module>" for the top level of `text`.
    """
    try:
        scope: ast.AST = ast.parse(text)
    except SyntaxError, ValueError:  # A cell with a mistake has not run.
        return []

    if function != "<module>":
        functions = (node for node in ast.walk(scope) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef))
        scope = next(
            (node for node in functions if node.name == function and node.lineno <= line <= _last_line(node)),
            ast.Pass(),  # an empty scope, in case the function is not found
        )
    return [(key, call) for call in _find_dropped_calls(scope, line) if (key := _find_configured_key(call))]


def _last_line(node: ast.stmt) -> int:
    return node.end_lineno or node.lineno


def _find_dropped_calls(scope: ast.AST, line: int) -> Iterator[ast.Call]:
    """Yield the calls before a line whose values are dropped, apart from top-level setters, which workers repeat.

    The context managers of an active `with` statement without `as` count too.
    """
    for node in top_level(scope):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Call) and _last_line(node) < line:
            # The last part of the dotted name is the name of the function.
            if not (
                isinstance(scope, ast.Module) and SETTER.fullmatch("".join(split_dotted_name(node.value.func)[-1:]))
            ):
                yield node.value
        elif isinstance(node, ast.With) and node.lineno < line <= _last_line(node):
            contexts = (item.context_expr for item in node.items if item.optional_vars is None)
            yield from (context for context in contexts if isinstance(context, ast.Call))


def _find_configured_key(call: ast.Call) -> Key | None:
    """Return the key of a library's function if this call may configure that library, and otherwise None."""
    names = split_dotted_name(call.func)
    # The call must start at an imported module, class or function, and nothing else may take care of it.
    key = key_of(names) if names and issubclass(type(value_at(("__main__", names[0]))), _IMPORTED) else None
    if key is None or is_own_module(key[0]) or is_covered(key) or "seed" in key[-1]:
        return None
    # Skip the packages that act outside the process, functions that write output, and NumPy's `seterr`, which is a
    # setting.
    if (package := key[0].partition(".")[0]) in _IGNORED_PACKAGES or _OUTPUT.match(key[-1]) or key[-1] == "seterr":
        return None
    if SETTER.fullmatch(key[-1]):
        return key

    # Any other function counts only with simple arguments. One that gets an object of the script probably works on it.
    argument_names = (
        node.id for part in (*call.args, *call.keywords) for node in ast.walk(part) if isinstance(node, ast.Name)
    )
    has_simple_arguments = all(
        issubclass(type(value_at(("__main__", name))), (*ATOMS, *_IMPORTED, os.PathLike)) for name in argument_names
    )
    # A library that has an entry in SETTINGS is left out, because workers get its settings.
    return key if has_simple_arguments and all(setting.module != package for setting in SETTINGS.values()) else None
