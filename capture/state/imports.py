"""Runs a function as soon as a module has been imported, so that a worker need not import a library to configure it."""

import sys
from collections.abc import Callable, Sequence
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

_pending_actions: dict[str, list[Callable[[], object]]] = {}


def when_imported(module: str, action: Callable[[], object]) -> None:
    """Call `action` now if the module has been imported, and otherwise right after its import."""
    if module in sys.modules:
        action()
        return
    if _Finder not in sys.meta_path:
        sys.meta_path.insert(0, _Finder)
    _pending_actions.setdefault(module, []).append(action)


class _Finder:
    """Finds the modules that actions wait for as the other finders would, and gives them a `_Loader`."""

    @classmethod
    def find_spec(cls, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name not in _pending_actions:
            return None
        finders = (finder for finder in sys.meta_path if finder is not cls and hasattr(finder, "find_spec"))
        spec = next(filter(None, (finder.find_spec(name, path, target) for finder in finders)), None)
        if spec is not None and hasattr(spec.loader, "exec_module"):
            spec.loader = _Loader(spec.loader)  # type: ignore[assignment]  # It passes the other methods on.
        return spec


class _Loader:
    """Wraps a module's real loader, and runs the waiting actions once the module has been executed."""

    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: Any) -> None:
        name = module.__spec__.name
        module.__loader__ = self._loader
        module.__spec__.loader = self._loader
        self._loader.exec_module(module)
        for action in _pending_actions.pop(name, ()):
            action()
