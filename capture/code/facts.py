"""Reads the syntax of the script or notebook, to find what its simple statements do. `read_facts` is the entry point.

A *setter* is a function whose name suggests that it changes a setting. A *dotted name* is a tuple such as `("a", "b")`
for the expression `a.b`. `top_level` yields the nodes that are outside functions and classes.
"""

import ast
import re
from functools import lru_cache
from typing import Final, NamedTuple

from .keys import Key
from .script import pairs_in, parse_cell, script_texts, split_dotted_name, top_level

# Programs rely on this list, so it stays. Do not extend it: `state/unrepeated.py` deals with what it misses.
SETTER: Final = re.compile(
    r"(set(?!p$|attr$)|enable|disable|add_)\w*|\w*(register|seed)\w*|use|update|configure|define|install"
    r"|listen(s_for)?|receiver|connect|add|remove|append|extend"
)


class Call(NamedTuple):
    """A statement that only calls a function. `is_certain` is false if it is in a branch or a loop.

    If the call makes a decorator, `decorated` is the name of the function or class below it.
    """

    names: Key
    node: ast.Call
    is_certain: bool
    decorated: str = ""


class Facts(NamedTuple):
    """What the script or one cell does, by the names that it uses."""

    imported: list[str]
    unused: list[str]  # the modules that are imported only for their side effects
    assigned: list[Key]  # the dotted names that are assigned to, such as `config.K`
    called: list[Key]
    setters: list[Call]
    aliases: dict[str, Key]  # the globals that are assigned a part of something, as in `solver = config.RUN["solver"]`


def read_facts(texts: list[str] | None = None) -> list[Facts]:
    """Return the facts of each of these texts, or else of the script or of each cell of the notebook."""
    return [*map(_parse_facts, texts or script_texts())]


@lru_cache(maxsize=10_000)
def _parse_facts(text: str | bytes) -> Facts:
    """Parse the script or one cell, and return its imports, assignments, calls, setter calls and aliases."""
    facts = Facts([], [], [], [], [], {})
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


def _add_imports(facts: Facts, tree: ast.Module) -> None:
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


def _add_setters_and_aliases(facts: Facts, tree: ast.Module, certain_ids: set[int]) -> None:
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


def _add_setter_decorators(facts: Facts, tree: ast.Module, certain_ids: set[int]) -> None:
    """Add the decorators that are setter calls, such as `@registry.register("name")`, if they are certain to run."""
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef | ast.ClassDef) and id(node) in certain_ids:
            for call in (decorator for decorator in node.decorator_list if isinstance(decorator, ast.Call)):
                if (names := split_dotted_name(call.func)) and SETTER.fullmatch(names[-1]):
                    facts.setters.append(Call(names, call, is_certain=True, decorated=node.name))


def _add_calls_and_assignments(facts: Facts, tree: ast.Module) -> None:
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
