"""Tells when IPython's autoreload has reloaded a module.

Autoreload patches small edits into a module, which leaves no trace in the module itself. But it records the time of
each file that it has dealt with.
"""

import sys
from collections.abc import Callable, Iterable
from typing import Any


def _get_shell() -> Any:
    get_shell = getattr(sys.modules.get("IPython"), "get_ipython", None)
    return get_shell and get_shell()


def times_of(names: Iterable[str]) -> dict[str, float]:
    """Return the file times that autoreload has for these modules. A module whose reload has failed is left out."""
    if "IPython" not in sys.modules or (shell := _get_shell()) is None:
        return {}
    reloader = getattr(shell.magics_manager.registry.get("AutoreloadMagics"), "_reloader", None)
    times = getattr(reloader, "modules_mtimes", {})
    failed = getattr(reloader, "failed", {}).values()
    return {name: times[name] for name in names if name in times and times[name] not in failed}


def after_each_cell(callback: Callable[[], None]) -> None:
    """In IPython, run `callback` after each cell, once autoreload has recorded the modules that it imported."""
    if (shell := _get_shell()) is not None:
        if callback in shell.events.callbacks["post_execute"]:
            shell.events.unregister("post_execute", callback)
        shell.events.register("post_execute", callback)
