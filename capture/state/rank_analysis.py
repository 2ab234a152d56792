"""Reads the source of a module, to find what it derives from an MPI communicator. `analyze_module` is the entry point.

An environment variable in which the launcher passes the rank or the size counts as a communicator.

Reading the source proves only the common cases. So everything else that a module touches on import is a *suspect* if
the module uses a communicator then.

A *key* is a tuple of a module's name and the attributes that lead to a value, and `value_at` returns that value. Within
one `_RankAnalysis`, keys lack the module. `split_dotted_name` turns the expression `a.b` into `("a", "b")`, and
`top_level` yields the nodes outside functions and classes.
"""

import ast
import re
import sys
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from logging import Logger
from types import FunctionType, ModuleType
from typing import Any

from ...sources.modules import sources_of
from ..code.keys import Key, value_at
from ..code.script import pairs_in, script_texts, split_dotted_name, top_level
from ..objects.contents import is_own_module
from .reach import Reach
from .seeds import NEVER, find_call_time

_TASK_METHODS = ("options",), ("submit",), ("submit_many",), ("enqueue",)  # These methods do not call their function.
_SETS_VARIABLE = re.compile(r"^(?:os\.)?environ(?:\[|\.setdefault\()'(\w+)'")
_RANK_VARIABLE = r"(?:PMIX?|OMPI_COMM_WORLD|MV2_COMM_WORLD)_\w*(?:RANK|SIZE)|SLURM_(?:PROC|LOCAL)ID"
_QUOTED_RANK_VARIABLE = rf"""["'](?:{_RANK_VARIABLE})""".encode()
_analyses: dict[object, _RankAnalysis] = {}


class _RankAnalysis:
    """The `values` of one module that depend on the rank, and the `functions` and classes whose results may."""

    def __init__(self, module: str) -> None:
        self._module = module
        self.values = set[Key]()
        self.functions = set[str]()
        self.suspects: set[str] = set()  # This stays empty unless the top-level code uses a communicator.
        self.variables: set[str] = set()  # The environment variables that the module derives from the rank.
        # The targets in the script that have only one possible value, even if only some ranks assign it.
        self.script_constants: set[ast.Name] = set()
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
        literal_targets = _find_literal_targets(tree.body)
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
        """Return the first four expressions among the nodes that use a communicator, without their own parts."""
        texts = dict.fromkeys(ast.unparse(node) for node in nodes if self._uses_communicator([node]))
        outer = [
            f"`{text[:60]}`"
            for text in texts
            if not any(text != other_text and text in other_text for other_text in texts)
        ]
        if len(outer) > 4:
            outer[4:] = ["a later statement"]
        return " or ".join(outer)

    def _uses_communicator(self, nodes: Iterable[ast.AST]) -> bool:
        """Return whether some nodes do more with a communicator than to give it a name."""
        candidates = (node for node in nodes if isinstance(node, ast.Call | ast.Attribute | ast.Name | ast.Subscript))
        candidates = (
            node for node in candidates if not is_communicator(value_at((self._module, *split_dotted_name(node))))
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
            self.read(node.body, owner=(*owner, node.name))
            return

        # Read the body, and then drop the new values that are not declared `global`.
        earlier_values = {*self.values}
        self.read(node.body)
        global_keys = {(name,) for child in ast.walk(node) if isinstance(child, ast.Global) for name in child.names}
        self.values &= earlier_values | global_keys

    def _read_import(self, node: ast.ImportFrom) -> None:
        """Adopt the imported values and functions that depend on the rank, under their names in this module."""
        # Resolve a relative import: each dot after the first removes one level from the name of this module's package.
        parts = []
        if node.level:
            package = str(value_at((self._module, "__package__")))
            parts.append(package.rsplit(".", node.level - 1)[0])
        if node.module:
            parts.append(node.module)
        source = analyze_module(".".join(parts))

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
                is_guarded = is_derived and target not in self.script_constants
                self._store(target, owner, is_guarded or self._depends_on_rank(assigned))

    def _store(self, target: ast.expr, owner: Key, is_derived: bool) -> None:
        """Record that the names in an assignment's target depend on the rank, if `is_derived` is true."""
        match target:
            case ast.Name(name) if is_derived:
                if not isinstance(value_at((self._module, name)), ModuleType | Logger):
                    self.values.add((*owner, name))
            case ast.Tuple(items) | ast.List(items):
                for item in items:
                    self._store(item, owner, is_derived)
            case ast.Attribute(inner) | ast.Subscript(inner) | ast.Starred(inner):
                self._store(inner, owner, is_derived)

    def _depends_on_rank(self, node: ast.AST) -> bool:
        """Return whether a node uses a communicator, a value that depends on the rank, or calls such a function."""
        if isinstance(node, ast.Call):  # The bodies of nested definitions do not run with the call.
            return any(map(self._names_rank_value, (node, *top_level(node))))
        return any(map(self._names_rank_value, ast.walk(node)))

    def _names_rank_value(self, node: ast.AST) -> bool:
        """Return what `_depends_on_rank` returns, but only for the node itself, without its children."""
        if isinstance(node, ast.alias):  # a name in an import statement
            return node.name == "COMM_WORLD" and _has_mpi()
        if _reads_rank_variable(node):
            return True
        names = split_dotted_name(node.func if isinstance(node, ast.Call) else node)
        if not names:
            return False

        # Follow the leading modules of a name such as `a.b.c` to the module that has the value.
        module = self._module
        while len(names) > 1 and isinstance(inner := value_at((module, names[0])), ModuleType):
            names = names[1:]
            module = inner.__name__
        analysis = self if module == self._module else analyze_module(module)

        names_world = "COMM_WORLD" in names and _has_mpi()
        if names_world or is_communicator(value_at((module, names[0]))) or names in analysis.values:
            return True
        return isinstance(node, ast.Call) and names[0] in analysis.functions and names[1:2] not in _TASK_METHODS


def _reads_rank_variable(node: ast.AST) -> bool:
    """Return whether a node looks up one of the launcher's variables, as `os.getenv("PMI_RANK")` does."""
    match node:
        case ast.Call(_, [ast.Constant(str(name)), *_]) | ast.Subscript(_, ast.Constant(str(name)), ast.Load()):
            return bool(re.fullmatch(_RANK_VARIABLE, name))
    return False


def _has_mpi() -> bool:
    return "mpi4py.MPI" in sys.modules


def may_know_rank() -> bool:
    """Return whether this program may have asked for its rank. Otherwise no module needs an analysis."""
    return _has_mpi() or find_call_time(_QUOTED_RANK_VARIABLE) != NEVER


def _find_constants(tree: ast.Module) -> set[ast.Name]:
    """Return the targets of the literals whose names are assigned nowhere else."""
    nodes = [*ast.walk(tree)]
    counts = Counter(node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store))
    return {target for target in _find_literal_targets(nodes) if counts[target.id] == 1}


def _find_literal_targets(statements: Iterable[ast.AST]) -> set[ast.Name]:
    """Return the targets of the assignments whose values have no names, such as `SIZE` in `SIZE = 2 * 8`."""
    pairs = (
        pair
        for statement in statements
        if isinstance(statement, ast.Assign)
        for target in statement.targets
        for pair in pairs_in(target, statement.value)
    )
    return {
        target
        for target, value in pairs
        if isinstance(target, ast.Name) and not any(isinstance(part, ast.Name) for part in ast.walk(value))
    }


def is_communicator(value: object) -> bool:
    return type(value).__module__ == "mpi4py.MPI" and hasattr(value, "Get_rank")


def analyze_module(module: str) -> _RankAnalysis:
    """Return the cached analysis of a module. It is empty unless the module is the script or the user's own."""
    loaded = sys.modules.get(module)
    # A reload gives the module a new spec, and a new notebook cell adds to the script. Both need a new analysis.
    cache_key = module, id(getattr(loaded, "__spec__", None)), len(script_texts()), _has_mpi()
    if cache_key not in _analyses:
        analysis = _analyses[cache_key] = _RankAnalysis(module)  # Modules may import each other.
        sources = _read_texts(module)
        # Each source is read twice. The second pass finds the functions that use a later definition.
        for text in 2 * sources:
            with suppress(SyntaxError, ValueError):
                tree = ast.parse(text)
                if module == "__main__" and len(sources) == 1:
                    analysis.script_constants = _find_constants(tree)
                analysis.read(tree.body)
                analysis.find_suspects(tree)
    return _analyses[cache_key]


def _read_texts(module: str) -> list[Any]:
    """Return the source of one of the user's modules, or the cells of the script, or nothing for a library."""
    if module == "__main__":
        return script_texts()
    if not is_own_module(module):
        return []
    return [source.text for source in sources_of({module: sys.modules[module]}).values()]
