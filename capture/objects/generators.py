"""Keeps the workers from repeating each other's random numbers, if they draw from a generator in a global."""

import ast
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

from ..code.keys import value_at
from ..code.script import script_texts, split_dotted_name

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
            return _has_original_stream(bit_generator)
    return False


def _has_original_stream(bit_generator: Any) -> bool:
    """Return whether a bit generator of NumPy has the stream that its seed sequence gives. Some kinds have none."""
    stream = bit_generator.state["state"].get("inc")
    fresh_generator = type(bit_generator)(bit_generator._seed_seq)
    return stream is not None and bool(stream == fresh_generator.state["state"].get("inc"))


def _creates_unseeded(expression: ast.expr) -> bool:
    """Return whether an expression such as `numpy.random.default_rng()` creates a generator without a seed."""
    # The last two parts are the function's name and "()", which stands for a call without arguments.
    return split_dotted_name(expression)[-2:] in (("default_rng", "()"), ("Random", "()"), ("RandomState", "()"))


def _parse_script() -> list[ast.AST]:
    """Return all nodes of the script's syntax tree, or of the notebook's cells."""
    nodes: list[ast.AST] = []
    for text in script_texts():
        with suppress(SyntaxError, ValueError):
            nodes += ast.walk(ast.parse(text))
    return nodes


@lru_cache(maxsize=1)
def _find_unseeded_names(cell_count: int) -> dict[str, bool]:
    """Return the names that are only ever assigned a generator without a seed, and whether each is passed on.

    A name is passed on if it is used other than to access an attribute. `cell_count` only makes the cache expire when
    the notebook runs another cell.
    """
    nodes = _parse_script()
    targets = set[ast.Name]()  # the targets of assignments such as `rng = default_rng()`
    owners = set[ast.AST]()  # the expressions in front of a dot
    seeded = set[str]()  # the names whose generator may have a seed, as after `rng.seed(1)`
    for node in nodes:
        match node:
            case ast.Assign([ast.Name() as target], value) if _creates_unseeded(value):
                targets.add(target)
            case ast.AnnAssign(ast.Name() as target, _, ast.Call() as value) if _creates_unseeded(value):
                targets.add(target)
            case ast.Attribute(owner, attribute):
                owners.add(owner)
                if attribute in STATE_SETTERS:
                    seeded.update(split_dotted_name(node)[:1])  # For `rng.bit_generator.state`, this is "rng".

    other_uses = [node for node in nodes if isinstance(node, ast.Name) and node not in targets and node not in owners]
    # Any other assignment to a name may give it a seeded generator.
    seeded.update(use.id for use in other_uses if isinstance(use.ctx, ast.Store))
    passed_names = {use.id for use in other_uses}
    return {target.id: target.id in passed_names for target in targets if target.id not in seeded}
