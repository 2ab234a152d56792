"""Finds the class of this program that a pickled result means.

A class of the script travels by value, with a key by which results refer to it. A reused result has the key from an
earlier run, or from before a notebook cell defined the class again. So a key also holds the name of its class, and the
result gets the class of that name which the reusing call refers to. Type aliases and `NewType` work in the same way.
"""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from ...common.errors import NotFound

type Reached = dict[str, dict[int, tuple[Any, str]]]  # classes and their digests, by name and then by `id`
_DEFINITIONS = ("NewType", "TypeAliasType", "sentinel")

# The classes that the fingerprints of some calls have reached. It is set while those calls are submitted, and while
# their reused results are unpickled.
reached: ContextVar[Reached | None] = ContextVar("penstock-reached", default=None)


@contextmanager
def using(classes: Reached | None) -> Iterator[None]:
    """Set `reached` within the block."""
    token = reached.set(classes)
    try:
        yield
    finally:
        reached.reset(token)


def record_class(cls: Any, digest: bytes) -> bytes:
    """Record that a fingerprint has reached a class, and return the class's digest."""
    if (classes := reached.get()) is not None:
        classes.setdefault(_name_of(cls), {}).setdefault(id(cls), (cls, digest[:8].hex()))
    return digest


def new_key(cls: Any) -> str:
    """Return a unique key for a class. The digest in it tells apart the classes that one factory function makes."""
    name = _name_of(cls)
    _, digest = (reached.get() or {}).get(name, {}).get(id(cls), (None, ""))
    return f"{os.urandom(8).hex()} {digest} {name}"


def find(key: str, sent: Any) -> Any:
    """Return the class that a key means. `sent` is the class that this process has sent with the key, or None.

    Raises NotFound rather than guess between several classes.
    """
    classes = reached.get()
    has_name = " " in key  # A key consists of a random id, a digest and a name. Earlier releases had only the id.
    is_reusing = classes is not None
    if sent is not None and not (is_reusing and has_name):
        return sent

    hint = "compute the result again with reuse=False"
    if not has_name:
        raise NotFound("an earlier version of Penstock has stored this result without the names of its classes", hint)

    # The candidates are the classes of that name which the reusing call has reached.
    _, digest, name = key.split(" ", 2)
    candidates_by_id = (classes or {}).get(name, {})
    if id(sent) in candidates_by_id:
        return sent

    candidates = _drop_replaced([*candidates_by_id.values()])
    if candidates:  # Among several candidates, the digest decides.
        matches = [cls for cls, class_digest in candidates if len(candidates) == 1 or class_digest == digest]
    else:
        matches = _find_global_classes(name)

    if len(matches) == 1:
        return matches[0]
    if sent is not None and not candidates:
        return sent

    problem = "has several classes" if candidates or matches else "has no class"
    raise NotFound(f"the result refers to {name.partition(':')[2]}, and this program {problem} of that name", hint)


def _drop_replaced(candidates: list[tuple[Any, str]]) -> list[tuple[Any, str]]:
    """Return these pairs of a class and its digest, without the classes that `dataclass(slots=True)` has replaced."""
    return [(cls, digest) for cls, digest in candidates if not any(_replaces(other, cls) for other, _ in candidates)]


def _replaces(cls: Any, draft: Any) -> bool:
    """Return whether `dataclass(slots=True)` has made `cls` from `draft`, to which its methods may still refer."""
    class_dict = getattr(cls, "__dict__", {})
    draft_dict = getattr(draft, "__dict__", {})
    is_copy = class_dict.get("__dataclass_fields__", cls) is draft_dict.get("__dataclass_fields__")
    return is_copy and "__slots__" in class_dict and "__slots__" not in draft_dict


def _name_of(cls: Any) -> str:
    return f"{cls.__module__}:{getattr(cls, '__qualname__', cls.__name__)}"


def _find_global_classes(name: str) -> list[Any]:
    """Return the classes of this name that are globals of their module, or are nested in a global class."""
    module, _, path = name.partition(":")
    home = nested = sys.modules.get(module)  # `nested` then follows the qualified name, such as "Outer.Inner".
    for part in path.split("."):
        nested = getattr(nested, part, None)

    # Also search the module's other globals, where a class may have another name, and drop duplicates.
    values = {id(value): value for value in (nested, *getattr(home, "__dict__", {}).values())}.values()
    definitions = (value for value in values if issubclass(type(value), type) or type(value).__name__ in _DEFINITIONS)
    return [definition for definition in definitions if _name_of(definition) == name]
