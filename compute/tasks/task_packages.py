"""Finds the submodules of a package that may define tasks, without importing them."""

from __future__ import annotations

import re
import sys
from typing import Final

from ...client.code import modules

_NEVER_SERVED: Final = re.compile(r"\.(__main__|conftest|tests?|test_\w*)(\.|$)")
# Any decorator at the top level may be the project's own wrapper around `task`.
_SIGN_OF_TASKS: Final = re.compile(rb"(?m)^@(?!dataclass)|^[ \t]*@.*task|[Tt]ask\(")


def task_submodules(package: str) -> list[str]:
    """Return the submodules to search for the tasks of an imported package. A plain module has none.

    A pool's processes look at the code that the pool read at its start, so a later file does not change their tasks.
    """
    if package.partition(".")[0] == __name__.partition(".")[0]:
        return []
    prefix, directories = f"{package}.", getattr(sys.modules[package], "__path__", ())
    files = {name: source.path for name, source in modules.frozen.items() if f"{name}.".startswith(prefix)}
    files = files or dict(file for each in directories for file in modules.files_below(each, prefix))
    return [name for name in sorted(files) if name != package and may_define_tasks(name, files[name], package)]


def may_define_tasks(name: str, path: str, package: str) -> bool:
    """Return whether a submodule of `package` is worth importing. Importing a script or a test could do harm."""
    source = None if _NEVER_SERVED.search(name, len(package)) else modules.read_source(name, path)
    return source is not None and _SIGN_OF_TASKS.search(source.text) is not None
