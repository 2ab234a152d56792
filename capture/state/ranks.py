"""Finds the globals that differ between MPI ranks, because a module or the script derives them from a communicator.

The program is a world of one rank, so its values would be wrong in an MPI call. A rank imports a module and keeps its
own values. No rank runs the script, so a call that reads such a global of the script is refused.

Reading the source proves only the common cases. So everything else that a module touches on import is a *suspect* if
the module uses a communicator then. If the rank and the program disagree about a suspect, the user gets a warning.
The same holds for any other value that a rank replaces although the script does not visibly change it.

A *key* is a tuple of a module's name and the attributes that lead to a value, and `value_at` returns that value. Within
one `_RankAnalysis`, keys lack the module. The *roots* of a call are the functions, classes, modules and keys that it
uses directly, and their `Reach` is everything that they can reach. A value *has identity* if a copy cannot replace it.
"""

import ast
import os
import re
import sys
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from logging import Logger
from types import FunctionType, ModuleType
from typing import Any

from ...common.errors import InvalidArgument
from ...common.warnings import warn_once
from ...sources.modules import collect_reachable, find_user_modules, imports_in, sources_of
from ..code.statements import (
    MISSING,
    Key,
    has_identity,
    list_assigned_keys,
    list_called_keys,
    pairs_in,
    script_texts,
    setter_calls,
    split_dotted_name,
    top_level,
    value_at,
)
from ..objects.contents import has_chosen_seed, is_generator, is_importable, is_own_module
from .reach import Reach, uses_of
from .seeds import ON_IMPORT, digest_of_generators, may_seed_own_generators, repetition_warning, seeds_of_program

_TASK_METHODS = ("options",), ("submit",), ("submit_many",), ("enqueue",)  # These methods do not call their function.
_DYNAMIC = re.compile(r"\b(setattr|vars|__dict__|exec)\b")  # With these, a script can change any global unseen.
_SETS_VARIABLE = re.compile(r"^(?:os\.)?environ(?:\[|\.setdefault\()'(\w+)'")
_READS_RANK = re.compile(
    r"""[(\[]["']((?:PMIX?|OMPI_COMM_WORLD|MV2_COMM_WORLD)_\w*(?:RANK|SIZE)|SLURM_(?:PROC|LOCAL)ID)"""
)
_SETS_LOGGING = frozenset({"basicConfig", "addHandler", "setLevel", "dictConfig", "fileConfig"})
_analyses: dict[object, _RankAnalysis] = {}


class _RankAnalysis:
    """The `values` of one module that depend on the rank, and the `functions` and classes whose results may."""

    def __init__(self, module: str) -> None:
        self._module = module
        self.values = set[Key]()
        self.functions = set[str]()
        self.suspects: set[str] = set()  # This stays empty unless the top-level code uses a communicator.
        self.variables: set[str] = set()  # The environment variables that the module derives from the rank.
        self.example = ""  # The first expressions at the top level that may use a communicator.

    def find_suspects(self, tree: ast.Module) -> None:
        """Add the names that a module touches on import to `suspects`, if it uses a communicator on import."""
        # Find what runs on import: the top level, the class bodies and the default arguments.
        nodes = [*top_level(tree)]
        nodes += [
            node for statement in tree.body if isinstance(statement, ast.ClassDef) for node in top_level(statement)
        ]
        functions_with_mpi_defaults = [
            node
            for node in ast.walk(tree)
            if isinstance(node, ast.FunctionDef) and self._uses_communicator(ast.walk(node.args))
        ]
        if not functions_with_mpi_defaults and not self._uses_communicator(nodes):
            return

        self.example = self._format_examples(nodes) or "a default argument"

        # The suspects are the names in the code that is called, all other names, and the functions with such defaults.
        # A global that is assigned a literal cannot depend on the rank through that assignment.
        literal_targets = _find_literal_targets(tree)
        self.suspects |= self._find_names_in_callees(nodes)
        self.suspects |= {name for node in nodes if node not in literal_targets for name in split_dotted_name(node)}
        self.suspects |= {function.name for function in functions_with_mpi_defaults}

    def _find_names_in_callees(self, nodes: list[ast.AST]) -> set[str]:
        """Return all names in the code that the calls among these nodes can reach."""
        calls = (node for node in nodes if isinstance(node, ast.Call))
        callees = (value_at((self._module, *split_dotted_name(call.func))) for call in calls)
        roots = [callee for callee in callees if isinstance(callee, type | FunctionType)]
        return Reach(roots, homes=(), is_rough=True).names

    def _format_examples(self, nodes: list[ast.AST]) -> str:
        texts = dict.fromkeys(ast.unparse(node) for node in nodes if self._uses_communicator([node]))
        outer = [
            f"`{text[:60]}`"
            for text in texts
            if not any(text != other_text and text in other_text for other_text in texts)
        ]
        return " or ".join(outer[:4] + ["a later statement"] * (len(outer) > 4))

    def _uses_communicator(self, nodes: Iterable[ast.AST]) -> bool:
        """Return whether some nodes do more with a communicator than to give it a name."""
        candidates = (node for node in nodes if isinstance(node, ast.Call | ast.Attribute | ast.Name))
        candidates = (
            node for node in candidates if not _is_communicator(value_at((self._module, *split_dotted_name(node))))
        )
        return any(map(self._depends_on_rank, candidates))

    def read(self, statements: Iterable[ast.AST], is_derived: bool = False, owner: Key = ()) -> None:
        """Record the values, functions and environment variables that some statements derive from the rank.

        `is_derived` says that only some ranks run the statements, and `owner` names their class.
        """
        for node in statements:
            if isinstance(node, ast.Assign | ast.Expr) and self._depends_on_rank(node):
                self.variables.update(_SETS_VARIABLE.findall(ast.unparse(node)))
            match node:
                case ast.FunctionDef() | ast.ClassDef() if self._depends_on_rank(node):
                    self._read_definition(node, owner)
                case ast.ImportFrom():
                    self._read_import(node)
                case ast.Assign(targets, value):
                    self._read_assignment(targets, value, is_derived, owner)
                case ast.AugAssign(target, _, value) | ast.AnnAssign(target, _, ast.expr() as value):
                    self._store(target, owner, is_derived or self._depends_on_rank(value))
                # A method call may change its object.
                case ast.Expr(ast.Call(ast.Attribute(target, method), arguments)):
                    self._store(target, owner, is_derived or self._depends_on_rank(node))
                    if method[0].isupper():
                        for argument in arguments:  # `Bcast` and the like fill their buffers.
                            self._store(argument, owner, self._depends_on_rank(target))
                # If a condition depends on the rank, so does everything that is assigned under it.
                case (
                    ast.If(test)
                    | ast.While(test)
                    | ast.For(_, test)
                    | ast.Match(test)
                    | ast.With([ast.withitem(test), *_])
                ):
                    self.read(ast.iter_child_nodes(node), is_derived or self._depends_on_rank(test), owner)
                case ast.Try() | ast.ExceptHandler() | ast.match_case():
                    self.read(ast.iter_child_nodes(node), is_derived, owner)

    def _read_definition(self, node: ast.FunctionDef | ast.ClassDef, owner: Key) -> None:
        """Follow a function or class that depends on the rank. Of a function's variables, only the globals count."""
        self.functions.add(node.name)
        if isinstance(node, ast.ClassDef):
            self.read(node.body, False, (*owner, node.name))
            return

        # Read the body, and then drop the new values that are not declared `global`.
        earlier_values = {*self.values}
        self.read(node.body)
        global_keys = {(name,) for child in ast.walk(node) if isinstance(child, ast.Global) for name in child.names}
        self.values &= earlier_values | global_keys

    def _read_import(self, node: ast.ImportFrom) -> None:
        """Adopt the imported values and functions that depend on the rank, under their names in this module."""
        # Resolve a relative import: each dot after the first removes one level from the name of this module's package.
        parents = str(value_at((self._module, "__package__"))).rsplit(".", node.level - 1)[:1] if node.level else []
        source = _analyze_module(".".join([*parents, *filter(None, [node.module])]))

        if node.names[0].name == "*":
            local_names = {name: name for name in (*source.functions, *(key[0] for key in source.values))}
        else:
            local_names = {alias.name: alias.asname or alias.name for alias in node.names}

        # The first item of a key is the name of the global.
        self.values |= {(local_names[key[0]], *key[1:]) for key in source.values if key[0] in local_names}
        self.functions |= {local_names[function] for function in source.functions & local_names.keys()}

    def _read_assignment(self, targets: list[ast.expr], value: ast.expr, is_derived: bool, owner: Key) -> None:
        """Follow an assignment, in which each target depends only on its own part of the value."""
        for full_target in targets:
            for target, assigned in pairs_in(full_target, value):
                self._store(target, owner, is_derived or self._depends_on_rank(assigned))

    def _store(self, target: ast.expr, owner: Key, is_derived: bool) -> None:
        """Record that the names in an assignment's target depend on the rank, if `is_derived` is true."""
        match target:
            case ast.Name(name) if is_derived and not isinstance(value_at((self._module, name)), ModuleType | Logger):
                self.values.add((*owner, name))
            case ast.Tuple(items) | ast.List(items):
                for item in items:
                    self._store(item, owner, is_derived)
            case ast.Attribute(inner) | ast.Subscript(inner) | ast.Starred(inner):
                self._store(inner, owner, is_derived)

    def _depends_on_rank(self, node: ast.AST) -> bool:
        """Return whether a node uses a communicator, a value that depends on the rank, or calls such a function."""
        # For a call, skip the bodies of nested definitions, which do not run with it.
        for child in (node, *top_level(node)) if isinstance(node, ast.Call) else ast.walk(node):
            # Split a name such as `a.b.c`, and follow its leading modules to the module that has the value.
            names = split_dotted_name(child.func if isinstance(child, ast.Call) else child)
            module = self._module
            while len(names) > 1 and isinstance(inner := value_at((module, names[0])), ModuleType):
                names = names[1:]
                module = inner.__name__

            # An `ast.alias` is a name in an import statement.
            if isinstance(child, ast.alias) and child.name == "COMM_WORLD":
                return True
            if names:
                home = self if module == self._module else _analyze_module(module)
                if "COMM_WORLD" in names or _is_communicator(value_at((module, names[0]))) or names in home.values:
                    return True
                if isinstance(child, ast.Call) and names[0] in home.functions and names[1:2] not in _TASK_METHODS:
                    return True
        return False


def _find_literal_targets(tree: ast.Module) -> set[ast.Name]:
    """Return the targets of the top-level assignments whose values have no names, such as `SIZE` in `SIZE = 2 * 8`."""
    pairs = (
        pair
        for statement in tree.body
        if isinstance(statement, ast.Assign)
        for target in statement.targets
        for pair in pairs_in(target, statement.value)
    )
    return {
        target
        for target, value in pairs
        if isinstance(target, ast.Name) and not any(isinstance(part, ast.Name) for part in ast.walk(value))
    }


def _is_communicator(value: object) -> bool:
    return type(value).__module__ == "mpi4py.MPI" and hasattr(value, "Get_rank")


def _analyze_module(module: str) -> _RankAnalysis:
    """Return the cached analysis of a module. It is empty unless the module is the script or the user's own."""
    loaded = sys.modules.get(module)
    # A reload gives the module a new spec, and a new notebook cell adds to the script. Both need a new analysis.
    cache_key = module, id(getattr(loaded, "__spec__", None)), len(script_texts())
    if cache_key not in _analyses:
        analysis = _analyses[cache_key] = _RankAnalysis(module)  # Modules may import each other.
        sources = sources_of({module: loaded}).values() if loaded is not None and is_own_module(module) else ()
        # The second pass finds the functions that use a later definition.
        # The list of sources is repeated, so that each source is read twice.
        for text in 2 * (script_texts() if module == "__main__" else [source.text for source in sources]):
            with suppress(SyntaxError, ValueError):
                analysis.read((tree := ast.parse(text)).body)
                analysis.find_suspects(tree)
    return _analyses[cache_key]


def is_of_rank(key: Key) -> bool:
    """Return whether a global or a class attribute would have another value on another MPI rank."""
    return "mpi4py.MPI" in sys.modules and key[1:] in _analyze_module(key[0]).values


def find_rank_keys(keys: Iterable[Key]) -> dict[Key, bool]:
    """Return the keys whose values a rank does not take from the program, each with whether that is certainly right.

    These are the values that depend on the rank, and the suspects that the script does not visibly change. The choice
    is certainly right if the value provably depends on the rank, and the script has no way to change it.
    """
    if "mpi4py.MPI" not in sys.modules:
        return {}

    suspects = _find_suspects()
    changed = _find_changed_objects()
    assigned = list_assigned_keys()
    # If the script assigns a plain value, such as a number, the ranks take it from the program.
    user_keys = (key for key in keys if is_own_module(key[0]) and (has_identity(value_at(key)) or key not in assigned))

    # Collect the names that the script may touch: its words other than calls, and the names in the code that it calls.
    # Only the names of the `Reach` are needed, so its search is rough (True), which skips large data.
    text = "\n".join(map(os.fsdecode, script_texts()))
    called = Reach(
        [callee for callee in map(value_at, list_called_keys()) if isinstance(callee, type | FunctionType)], (), True
    )
    script_names = {*re.findall(r"\w+\b(?!\()", text), *called.names}

    def may_be_changed(key: Key) -> bool:
        """Return whether the script may change a value: dynamically, by naming a mutable one, or through a call."""
        is_mutable = has_identity(value := value_at(key)) and not _is_communicator(value)
        return bool(_DYNAMIC.search(text)) or key[-1] in (script_names if is_mutable else called.written)

    rank_keys = (key for key in user_keys if is_of_rank(key) or (key[-1] in suspects and key[:2] not in changed))
    return {key: is_of_rank(key) and not may_be_changed(key) for key in rank_keys}


def find_script_changes(keys: Iterable[Key]) -> list[Key]:
    """Return the keys whose values the script visibly changes."""
    changed = _find_changed_objects() | {key[:2] for key in list_assigned_keys()}
    return [key for key in keys if key[:2] in changed]


def surroundings_of_ranks() -> dict[str, Any]:
    """Describe which environment variables and settings of libraries a rank may set for itself on import.

    The result is empty if no module uses a communicator on import. "variables" are derived from the rank. "has_logging"
    and "script_has_logging" say whether such a module and the script configure logging. "configured" has the packages
    whose settings the script visibly changes.
    """
    if not (suspects := _find_suspects()):
        return {}
    return {
        "variables": sorted(
            name for module in filter(is_importable, find_user_modules()) for name in _analyze_module(module).variables
        ),
        "has_logging": bool(suspects & _SETS_LOGGING),
        "script_has_logging": any(setter in os.fsdecode(text) for setter in _SETS_LOGGING for text in script_texts()),
        "configured": sorted({key[0].partition(".")[0] for key in (*list_assigned_keys(), *dict(setter_calls()))}),
    }


def _find_suspects() -> set[str]:
    modules = filter(is_importable, find_user_modules()) if "mpi4py.MPI" in sys.modules else ()
    return {name for module in modules for name in _analyze_module(module).suspects}


def _find_changed_objects() -> set[Key]:
    """Return the objects that the script visibly changes, and the globals that its calls of functions change."""
    changed = {key[:2] for key in (*list_assigned_keys(), *list_called_keys()) if has_identity(value_at(key[:2]))}
    for function in (callee for callee in map(value_at, list_called_keys()) if type(callee) is FunctionType):
        changed |= {(function.__module__, name) for name in uses_of(function.__code__).written}
    return changed


def check_mpi_call(roots: Collection[Any], are_draws_watched: bool) -> None:
    """Raise InvalidArgument or warn if a call would see other values on its ranks than under `mpiexec`.

    `are_draws_watched` means that the workers themselves notice draws of random numbers without a seed.
    """
    # Refuse a call that reads a global of the script, or one of its attributes, that depends on the rank.
    # A root that is a tuple is a key, which is cut down to its module and the name of its global.
    reach = Reach([root[:2] if type(root) is tuple else root for root in roots], (), is_rough=True)
    read_keys: set[Key] = {("__main__", name) for name in reach.script_globals}
    for key in sorted(filter(is_of_rank, read_keys | {(*key, name) for key in read_keys for name in reach.names})):
        # A global that has no value yet is set by the initializer or the call, which do run on each rank.
        if (value := value_at(key)) is not MISSING and not _is_communicator(value):
            raise InvalidArgument(
                f"the script computes {'.'.join(key[1:])} with MPI, but the ranks of a call do not run the script",
                "compute it inside the function, as in `rank = MPI.COMM_WORLD.rank`, or move both into a module",
            )

    # Everything else is only a warning.
    if "mpi4py.MPI" in sys.modules and (example := _analyze_module("__main__").example):
        warn_once(
            f"the script uses MPI as a single rank, and the ranks of a call do not repeat that: if {example} "
            "depends on the rank or on the number of ranks, move it into the call"
        )

    _warn_of_script_changes()

    # Warn if one of the user's modules that the call reaches imports `atexit`.
    if any("atexit" in imports_in(source.text) for source in collect_reachable({}, reach.modules).values()):
        warn_once(
            "exit handlers get only a few seconds on MPI ranks, and those from an import run again in the script as "
            "rank 0 of 1: write the output at the end of the call instead"
        )

    _warn_of_rank_variables_in_script(roots)
    _warn_of_rank_variables_in_modules(reach)
    _check_generators(reach, are_draws_watched)


def _warn_of_script_changes() -> None:
    """Warn if the script changes values that the ranks keep for themselves or use on import."""
    suspects = _find_suspects()
    changed = {key for key in _find_changed_objects() if not _is_communicator(value_at(key))}
    # `key[:2]` is the module and the name of the global.
    for key in changed | {key[:2] for key in list_assigned_keys()}:
        name = ".".join(key)
        if key in changed and is_of_rank(key):
            warn_once(f"each MPI rank has its own {name}, without the script's changes: make them in the call")
        elif key[-1] in suspects and is_own_module(key[0]):
            warn_once(
                f"the script changes {name}, which a module uses together with MPI on import, so the ranks may get "
                "other values than under mpiexec: change it and import that module inside the call"
            )


def _warn_of_rank_variables_in_script(roots: Collection[Any]) -> None:
    """Warn if the script reads the rank from the environment, outside the definitions that the call uses."""
    used = {str(root.__qualname__).partition(".")[0] for root in roots if isinstance(root, type | FunctionType)}
    for name in _READS_RANK.findall("\n".join(_list_other_statements(used))):
        warn_once(f"the script reads {name}, but the ranks of a call do not run the script: read it inside the call")


def _warn_of_rank_variables_in_modules(reach: Reach) -> None:
    """Warn if a module reads the rank from the environment, and name the call's globals that may come from it."""
    user_modules = {name: sys.modules[name] for name in filter(is_importable, find_user_modules())}
    for module, source in sources_of(user_modules).items():
        match = _READS_RANK.search(os.fsdecode(source.text))
        if match is None:
            continue

        variable = match[1]
        warn_once(
            f"{module} reads {variable}, which the script does not have: whatever the script derives from it is "
            "the same on all ranks, so compute that inside the call"
        )

        # The script may have imported a value from this module, and then sends its own copy to all ranks.
        data_names = sorted(name for name in reach.script_globals if not callable(value_at(("__main__", name))))
        for name in data_names:
            value = value_at((module, name))
            if value is not MISSING and not isinstance(value, ModuleType):
                warn_once(f"all ranks get the script's {name}: if it depends on {variable}, write {module}.{name}")


def _list_other_statements(used: set[str]) -> Iterator[str]:
    """Yield the statements of the script, except the definitions that a call uses."""
    for text in filter(_READS_RANK.search, map(os.fsdecode, script_texts())):
        with suppress(SyntaxError, ValueError):
            yield from (
                ast.unparse(statement)
                for statement in ast.parse(text).body
                if getattr(statement, "name", "") not in used
            )


def _check_generators(reach: Reach, are_draws_watched: bool) -> None:
    """Warn if the ranks would all draw the same random numbers, or would miss a seed that the script has set."""
    # Look for generators in the user's modules that may have been seeded on import, and so equally on each rank.
    for key, contents in reach.values.items():
        generators = (
            value
            for value in contents.process_objects.values()
            if is_generator(value) and has_chosen_seed(value) is not False
        )
        if digest_of_generators(generators) and may_seed_own_generators(ON_IMPORT):
            warn_once(repetition_warning(f"the random generator in {'.'.join(key)}"))

    # Unless the workers watch the draws, guess from the names in the code whether the call draws without seeding.
    may_draw = not are_draws_watched and reach.names & {"random", "torch"} and not reach.names & {"seed", "manual_seed"}
    if may_draw and seeds_of_program():
        warn_once("MPI ranks do not repeat how the script seeds its random numbers: seed them inside the function")
