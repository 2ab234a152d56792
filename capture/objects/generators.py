"""Keeps the workers from repeating each other's random numbers, if they draw from a generator in a global."""

import ast
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

from ..code.statements import script_texts, split_dotted_name, value_at

STATE_SETTERS: Final = frozenset({"seed", "manual_seed", "setstate", "set_state", "state", "__setstate__"})


def is_unseeded(generator: Any) -> bool:
    """Return whether the script has visibly created this global random generator without a seed.

    The result is False if the script may have set the generator's state since.
    """
    for name, is_passed in _find_unseeded_names(len(script_texts())).items():
        if value_at(("__main__", name)) is generator:
            bit_generator = getattr(generator, "bit_generator", None)
            if bit_generator is None:  # Only a Generator shows whether some function has given it another stream.
                return not is_passed
            # Compare the stream ("inc") with the stream of a fresh generator from the same seed sequence. The two
            # different defaults make the result False if this kind of generator has no stream.
            return bool(
                bit_generator.state["state"].get("inc")
                == type(bit_generator)(bit_generator._seed_seq).state["state"].get("inc", -1)
            )
    return False


@lru_cache(maxsize=1)
def _find_unseeded_names(cell_count: int) -> dict[str, bool]:
    """Return the names that are only ever assigned a generator without a seed, and whether each is passed on.

    A name is passed on if it is used other than to access an attribute. `cell_count` only makes the cache expire when
    the notebook runs another cell.
    """
    nodes: list[ast.AST] = []
    for text in script_texts():
        with suppress(SyntaxError, ValueError):
            nodes += ast.walk(ast.parse(text))

    targets = set[ast.Name]()  # the targets of assignments such as `rng = default_rng()`
    owners = set[ast.AST]()  # the expressions in front of a dot
    seeded = set[str]()  # the names whose generator may have a seed, as after `rng.seed(1)`
    for node in nodes:
        match node:
            case ast.Assign([ast.Name() as target], value) | ast.AnnAssign(
                ast.Name() as target, _, ast.Call() as value
            ):
                # The last two parts are the function's name and "()", which stands for a call without arguments.
                if split_dotted_name(value)[-2:] in (("default_rng", "()"), ("Random", "()"), ("RandomState", "()")):
                    targets.add(target)
            case ast.Attribute(owner, attribute):
                owners.add(owner)
                # For `rng.bit_generator.state`, the first part of the dotted name is "rng".
                seeded.update(split_dotted_name(node)[:1] if attribute in STATE_SETTERS else ())

    # Any other assignment to a name may give it a seeded generator.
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
