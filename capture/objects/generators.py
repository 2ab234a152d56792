"""Keeps the workers from repeating each other's random numbers, if they draw from a generator in a global."""

from __future__ import annotations

import ast
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

from ..code.statements import script_texts, split_dotted_name, value_at

STATE_SETTERS: Final = frozenset({"seed", "manual_seed", "setstate", "set_state", "state", "__setstate__"})


def is_unseeded(generator: Any) -> bool:
    """Return whether the script has visibly created this global without a seed, and has not set its state."""
    for name, is_passed in _find_unseeded_names(len(script_texts())).items():
        if value_at(("__main__", name)) is generator:
            bit_generator = getattr(generator, "bit_generator", None)
            if bit_generator is None:  # Only a Generator shows whether some function has given it another stream.
                return not is_passed
            return bool(
                bit_generator.state["state"].get("inc")
                == type(bit_generator)(bit_generator._seed_seq).state["state"].get("inc", -1)
            )
    return False


@lru_cache(maxsize=1)
def _find_unseeded_names(cell_count: int) -> dict[str, bool]:
    """Return the names that are only ever assigned a generator without a seed, and whether each is passed on."""
    nodes: list[ast.AST] = []
    for text in script_texts():
        with suppress(SyntaxError, ValueError):
            nodes += ast.walk(ast.parse(text))

    targets = set[ast.Name]()
    owners = set[ast.AST]()
    seeded = set[str]()
    for node in nodes:
        match node:
            case ast.Assign([ast.Name() as target], value) | ast.AnnAssign(
                ast.Name() as target, _, ast.Call() as value
            ):
                if split_dotted_name(value)[-2:] in (("default_rng", "()"), ("Random", "()"), ("RandomState", "()")):
                    targets.add(target)
            case ast.Attribute(owner, attribute):
                owners.add(owner)
                seeded.update(split_dotted_name(node)[:1] if attribute in STATE_SETTERS else ())

    other_uses = [
        name_node
        for name_node in nodes
        if isinstance(name_node, ast.Name) and name_node not in targets and name_node not in owners
    ]
    seeded.update(name_node.id for name_node in other_uses if isinstance(name_node.ctx, ast.Store))
    return {
        name_node.id: any(use.id == name_node.id for use in other_uses)
        for name_node in targets
        if name_node.id not in seeded
    }
