"""The exit handlers of a worker of a private executor.

The program runs the handlers that its modules register on import. If each worker repeated them, they could overwrite
the program's output. So a worker runs only what the initializer and the calls have registered.
"""

from __future__ import annotations

import atexit
import sys
import traceback
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ...client.code.modules import is_own

PRIVATE_END_S: Final = 3.0  # The parent of a private pool kills its processes soon after this time.


class OwnHandlers:
    """Collects the exit handlers that the user's code registers outside of imports, once `watch` has been called."""

    def __init__(self) -> None:
        self.is_watching = False
        self._handlers: list[partial[Any]] = []
        self._register, self._unregister = atexit.register, atexit.unregister

    def watch(self) -> None:
        self.is_watching = True
        vars(atexit).update(register=_register, unregister=_unregister)

    def run(self) -> None:
        """Run these handlers, and the finalizers of `multiprocessing` as its workers do."""
        atexit._clear()
        if (util := sys.modules.get("multiprocessing.util")) is not None:
            self._register(util._run_finalizers)
        for each in self._handlers:
            self._register(each)
        atexit._run_exitfuncs()


own_handlers: Final = OwnHandlers()


def _register(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    caller = sys._getframe(1)
    name, path = caller.f_globals.get("__name__", ""), caller.f_globals.get("__file__") or ""
    is_import = any(it.f_code.co_filename.startswith("<frozen importlib") for it, _ in traceback.walk_stack(caller))
    if not is_import and (name == "__main__" or is_own(name, path, "")):
        own_handlers._handlers.append(partial(function, *args, **kwargs))
    return own_handlers._register(function, *args, **kwargs)


def _unregister(function: Callable[..., Any], /) -> None:
    own_handlers._handlers = [each for each in own_handlers._handlers if each.func != function]
    own_handlers._unregister(function)
