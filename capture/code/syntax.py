"""Computes a digest of a module's syntax, by which a pool recognizes its own copy of the module."""

import ast
from functools import lru_cache
from hashlib import sha256


@lru_cache(maxsize=10_000)
def digest_syntax(text: bytes) -> str:
    """Return a digest that ignores comments, layout and the block under `if __name__ == "__main__":`.

    It is the same on every version of Python. A file that cannot be parsed counts by its text.
    """
    try:
        statements = [statement for node in ast.parse(text).body for statement in _drop_main_block(node)]
        syntax = _format_node(statements).encode()
    except SyntaxError, ValueError, RecursionError:
        syntax = text
    return sha256(syntax).hexdigest()[:32]


def _drop_main_block(statement: ast.stmt) -> list[ast.stmt]:
    match statement:
        case ast.If(ast.Compare(ast.Name("__name__"), [ast.Eq()], [ast.Constant("__main__")])):
            return statement.orelse
    return [statement]


def _format_node(node: object) -> str:
    """Format a part of a syntax tree. Unlike `ast.dump`, omit all empty fields, since new Pythons add such fields."""
    if isinstance(node, ast.Constant):
        return ascii(node.value)
    if isinstance(node, ast.AST):
        fields = [f"{name}={_format_node(value)}" for name, value in ast.iter_fields(node) if value]
        return f"{type(node).__name__}({','.join(fields)})"
    if isinstance(node, list):
        return f"[{','.join(map(_format_node, node))}]"
    return ascii(node)
