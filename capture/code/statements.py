"""Reads what the top-level statements of the script or notebook have done to the modules that it imports.

Workers do not run these statements. Comparing the state of every library instead would take too long, and would find
many differences that do not matter.

A *key* is the path from a module to a value, such as `("config", "RUN", "['solver']")`. The *home* of an object is the
key from which the script has imported it. A *setter* is a function whose name suggests that it changes a setting.
"""

import ast
import re
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import cache, lru_cache
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any, Final, NamedTuple

from ...sources.modules import attributes_of, find_user_modules, resolve_global, script
from .constants import ATOMS

Key = tuple[str, ...]  # the name of a module, followed by the attributes or items, such as "[0]", that lead to a value
MISSING: Final[Any] = object()
# Objects of these types are pickled by name, or their identity does not matter.
WITHOUT_HOME: Final = (*ATOMS, tuple, frozenset, range, type, ModuleType, FunctionType, BuiltinFunctionType)
# Programs rely on this list, so it stays. Do not extend it: `state/unrepeated.py` deals with what it misses.
SETTER: Final = re.compile(
    r"(set(?!p$|attr$)|enable|disable|add_)\w*|\w*(register|seed)\w*|use|update|configure|define|install"
    r"|listen(s_for)?|receiver|connect|add|remove|append|extend"
)
_HARMLESS: Final = frozenset({
    "int", "float", "str", "bool", "dict", "len", "Path", "os.path.join", "os.getenv", "os.environ.get",
})  # fmt: skip
CALLED: Final = "()"  # In a key, this step stands for the result of a cached function without arguments.
CACHE: Final = type(cache(len))
_ALIAS_DEPTH_MAX: Final = 5
_SCOPES: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef, ast.Lambda)


class Call(NamedTuple):
    """A statement that only calls a function. `is_certain` is false if it is in a branch or a loop.

    If the call makes a decorator, `decorated` is the name of the function or class below it.
    """

    names: Key
    node: ast.Call
    is_certain: bool
    decorated: str = ""


class _Facts(NamedTuple):
    imported: list[str]
    unused: list[str]  # the modules that are imported only for their side effects
    assigned: list[Key]  # the dotted names that are assigned to, such as `config.K`
    called: list[Key]
    setters: list[Call]
    aliases: dict[str, Key]  # the globals that are assigned a part of something, as in `solver = config.RUN["solver"]`


def has_identity(value: object) -> bool:
    """Return whether a copy of the value could behave differently from the value itself."""
    return not issubclass(type(value), WITHOUT_HOME)


def value_at(key: Key, fills_caches: bool = False) -> Any:
    """Return the value with this key, or MISSING. An attribute that a class inherits counts as missing.

    The step CALLED calls a cached function, but only if it has a cached result already or `fills_caches` is true.
    """
    value: Any = sys.modules.get(key[0], MISSING)
    for name in key[1:]:
        if issubclass(type(value), type | ModuleType):
            value = resolve_global(attributes_of(value) or vars(value), name, MISSING)
        elif value is not MISSING:
            try:
                if name == CALLED:
                    is_cached = type(value) is CACHE and (fills_caches or value.cache_info().currsize)
                    value = value() if is_cached else MISSING
                elif name[0] == "[":  # The step is an item, written as a list with its index.
                    value = value[ast.literal_eval(name)[0]]
                else:
                    value = getattr(value, name)
            except Exception:  # A property can raise anything.
                return MISSING
    return value


def home_of(value: object, depth: int = 0) -> Key | None:
    """Return the key from which the script has imported an object, or None if it has not.

    `depth` counts the aliases that were followed, which limits the recursion through `key_of`.
    """
    # Look among the globals of the imported modules. The numbers of modules and of notebook cells are passed only to
    # make the caches expire.
    key = _index_homes(len(sys.modules), len(_get_cells())).get(id(value))

    # Otherwise, the object may be an alias: a global of the script such as `solver = config.RUN["solver"]`.
    if key is None and (aliases := _collect_aliases(len(_get_cells()))) and depth < _ALIAS_DEPTH_MAX:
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
    keys = (key_of(names) for facts in _all_facts() for names in facts.assigned)
    return [*dict.fromkeys(key for key in keys if key is not None and len(key) > 1)]


def setter_calls() -> Iterator[tuple[Key, Call]]:
    """Yield the statements so far that look as if they change a setting, each with the key of its function."""
    all_facts = _all_facts()
    line = _current_line()
    for facts in all_facts:
        for call in facts.setters:
            has_run = facts is not all_facts[-1] or call.node.lineno < line
            if has_run and (key := key_of(call.names)):
                yield key, call


def list_called_keys() -> list[Key]:
    """Return the imported functions that the script calls anywhere."""
    return [*filter(None, map(key_of, {names for facts in _all_facts() for names in facts.called}))]


def seeds_at_top_level() -> set[str]:
    """Return the packages whose functions the script has called with a seed so far, such as "numpy"."""
    calls = (key for key, call in setter_calls() if "seed" in key[-1] and (call.node.args or call.node.keywords))
    return {key[0].partition(".")[0] for key in calls}


def list_imported_modules() -> tuple[list[str], set[str]]:
    """Return the modules that the script has imported, and those among them whose names it never uses."""
    all_facts = _all_facts()
    imported = [name for facts in all_facts for name in facts.imported if name in sys.modules]
    if len(all_facts) == 1:
        unused = all_facts[0].unused
    else:  # A notebook usually imports in one cell what it uses in another.
        unused = _parse_facts("\n".join(_get_cells())).unused
    return [*dict.fromkeys(imported)], {*unused}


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


def split_dotted_name(node: ast.AST) -> Key:
    """Return the steps of an expression such as `a.b["c"].d()`, or an empty tuple for another kind of expression.

    The steps of this example are `("a", "b", "['c']", "d", "()")`.
    """
    match node:
        case ast.Name(name):
            return (name,)
        case ast.Attribute(inner, step):
            pass
        case ast.Subscript(inner, ast.Constant(item)):
            step = repr([item])
        case ast.Call(inner, [], []):
            step = CALLED
        case _:
            return ()
    return (*names, step) if (names := split_dotted_name(inner)) else ()


def pairs_in(target: ast.expr, value: ast.expr) -> list[tuple[ast.expr, ast.expr]]:
    """Return the targets of an assignment with their values. `a, b = 1, 2` has two."""
    if isinstance(target, ast.Tuple) and isinstance(value, ast.Tuple) and len(target.elts) == len(value.elts):
        return [*zip(target.elts, value.elts, strict=True)]
    return [(target, value)]


def top_level(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the nodes that are outside functions and classes, in the order of the source."""
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, _SCOPES):
            yield child
            yield from top_level(child)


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
    return {name: names for facts in _all_facts() for name, names in facts.aliases.items()}


def _get_cells() -> list[str]:
    cells = attributes_of(sys.modules.get("__main__")).get("_ih")  # IPython keeps the cells here, as plain Python.
    return cells if type(cells) is list else []


def script_texts() -> list[Any]:
    """Return the source of each cell of the notebook, or of the script."""
    return _get_cells() or [main.text if (main := script()) else ""]


def _all_facts() -> list[_Facts]:
    return [*map(_parse_facts, script_texts())]


def _current_line() -> int:
    """Return the line that the script or the notebook's cell is running."""
    frame = sys._current_frames().get(threading.main_thread().ident or 0)
    line = sys.maxsize
    while frame is not None:
        if frame.f_globals is attributes_of(sys.modules.get("__main__")) and frame.f_code.co_name == "<module>":
            line = frame.f_lineno
        frame = frame.f_back
    return line


@lru_cache(maxsize=10_000)
def parse_cell(text: str | bytes) -> ast.Module:
    """Return the syntax tree of the script or of a cell. All callers get the same nodes."""
    try:
        return ast.parse(text)
    except SyntaxError, ValueError:  # A cell with a mistake has not run.
        return ast.Module([], [])


@lru_cache(maxsize=10_000)
def _parse_facts(text: str | bytes) -> _Facts:
    """Parse the script or one cell, and return its imports, assignments, calls, setter calls and aliases."""
    facts = _Facts([], [], [], [], [], {})
    tree = parse_cell(text)
    certain_ids = _find_certain_statements(tree)
    _add_imports(facts, tree)
    _add_setters_and_aliases(facts, tree, certain_ids)
    _add_setter_decorators(facts, tree, certain_ids)
    _add_calls_and_assignments(facts, tree)
    return facts


def _find_certain_statements(tree: ast.Module) -> set[int]:
    """Return the ids of the statements that surely run: those at the top level or under the test for `__main__`."""
    guards = [
        statement
        for statement in tree.body
        if isinstance(statement, ast.If) and "__name__ == '__main__'" in ast.unparse(statement.test)
    ]
    return {id(statement) for block in (tree.body, *(guard.body for guard in guards)) for statement in block}


def _add_imports(facts: _Facts, tree: ast.Module) -> None:
    """Add the modules that are imported outside functions and classes, and note those whose names are never used."""
    used_names = {child.id for child in ast.walk(tree) if isinstance(child, ast.Name)}
    for node in top_level(tree):
        match node:
            case ast.Import(aliases):
                facts.imported.extend(alias.name for alias in aliases)
                facts.unused.extend(
                    alias.name for alias in aliases if not alias.asname and alias.name.split(".")[0] not in used_names
                )
            case ast.ImportFrom(str(module), aliases, 0):  # Level 0 means an absolute import.
                facts.imported.extend([module, *(f"{module}.{alias.name}" for alias in aliases)])
                facts.unused.extend(
                    f"{module}.{alias.name}" for alias in aliases if (alias.asname or alias.name) not in used_names
                )


def _add_setters_and_aliases(facts: _Facts, tree: ast.Module, certain_ids: set[int]) -> None:
    """Add the statements outside functions and classes that call a setter, or that name a part of something."""
    for node in top_level(tree):
        match node:
            case ast.Expr(ast.Call(function) as call):
                if (names := split_dotted_name(function)) and SETTER.fullmatch(names[-1]):
                    facts.setters.append(Call(names, call, is_certain=id(node) in certain_ids))
            case ast.Assign([target], value):
                for variable, source in pairs_in(target, value):
                    if isinstance(variable, ast.Name) and len(names := split_dotted_name(source)) > 1:
                        facts.aliases[variable.id] = names


def _add_setter_decorators(facts: _Facts, tree: ast.Module, certain_ids: set[int]) -> None:
    """Add the decorators that are setter calls, such as `@registry.register("name")`, if they are certain to run."""
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef | ast.ClassDef) and id(node) in certain_ids:
            for call in (decorator for decorator in node.decorator_list if isinstance(decorator, ast.Call)):
                if (names := split_dotted_name(call.func)) and SETTER.fullmatch(names[-1]):
                    facts.setters.append(Call(names, call, is_certain=True, decorated=node.name))


def _add_calls_and_assignments(facts: _Facts, tree: ast.Module) -> None:
    """Add the dotted names that are called or assigned to anywhere in the text."""
    # The values are read later, so it does not matter whether a statement has run.
    for node in ast.walk(tree):
        if isinstance(node, ast.Call):
            if names := split_dotted_name(node.func):
                facts.called.append(names)
        elif isinstance(node, ast.Attribute | ast.Subscript) and not isinstance(node.ctx, ast.Load):
            while isinstance(node, ast.Subscript):  # The whole container is compared, instead of one item.
                node = node.value
            if names := split_dotted_name(node):
                facts.assigned.append(names)
