"""Records which module has made each handler, so that a pool also finds the handlers that no variable keeps.

The owner of a handler is the innermost module whose top level is running. So a function that makes handlers makes them
for the module that calls it, and a module that is merely imported keeps its handlers to itself.
"""

import sys
from collections.abc import Iterable
from traceback import walk_stack
from types import ModuleType
from typing import Any, Final

# For the name of each module, its `__spec__` and its handlers. A module that runs again has a new `__spec__`.
_by_module: Final[dict[str, tuple[object, list[Any]]]] = {}


def find_owner() -> ModuleType | None:
    """Return the module that is being imported by this thread, or None."""
    for frame, _ in walk_stack(sys._getframe()):
        if frame.f_code.co_name != "<module>":
            continue
        name = frame.f_globals.get("__name__", "")
        module = sys.modules.get(name)
        if getattr(module, "__dict__", None) is frame.f_globals:  # Code under `exec` may have other globals.
            return None if name == "__main__" else module
    return None


def record_handlers(owner: ModuleType, handlers: Iterable[Any]) -> None:
    """Add handlers to those that a module has made."""
    _by_module[owner.__name__] = owner.__spec__, [*list_made(owner), *handlers]


def list_made(module: ModuleType) -> list[Any]:
    """Return the handlers that the latest import of a module has made."""
    spec, handlers = _by_module.get(getattr(module, "__name__", ""), (None, []))
    return handlers if spec is getattr(module, "__spec__", None) else []
