"""Helpful errors for a tasks module that cannot be imported.

They say which module Python has loaded in its place, where the import failed, and which Python the pool uses.
"""

import sys
import sysconfig
import traceback
from pathlib import Path
from types import FrameType

from ...common.errors import InvalidArgument, NoQuorum, Timeout

MAIN_GUARD = '`if __name__ == "__main__":`'
_PENSTOCK_PACKAGE = __name__.partition(".")[0]


def explain_import_error(module_name: str, error: BaseException) -> InvalidArgument:
    """Return a helpful error for a tasks module whose import raised `error`."""
    if (shadow_error := find_shadowing_error(module_name)) is not None:
        return shadow_error
    # Penstock's own errors, such as those from `@task`, already have a clear message.
    if isinstance(error, InvalidArgument):
        return InvalidArgument(f"{error.message}{format_error_location(error)}", error.hint)
    return InvalidArgument(
        f"the tasks module {module_name!r} cannot be imported: {type(error).__name__}: "
        f"{error}{format_error_location(error)}",
        _choose_hint(module_name, error),
    )


def find_shadowing_error(name: str) -> InvalidArgument | None:
    """Return an error if another module shadows the user's file of this name in the current directory, else None.

    The standard library comes first on the path, because other libraries depend on it.
    """
    # Find the user's file for this name, and the module that Python has really loaded.
    path = Path(*name.split("."))
    top = name.partition(".")[0]
    user_file = next(
        (candidate for candidate in (path.with_suffix(".py"), path / "__init__.py") if candidate.is_file()), None
    )
    loaded = sys.modules.get(name) or sys.modules.get(top)
    if user_file is None or loaded is None:
        return None

    # Nothing is shadowed if the loaded module is the user's package or the user's file.
    file = getattr(loaded, "__file__", None)
    directories = getattr(loaded, "__path__", ())
    if any(Path(directory).resolve() == Path(top).resolve() for directory in directories) or (
        file and user_file.samefile(file)
    ):
        return None

    # Installed libraries may be below the standard library's directory, in site-packages or dist-packages.
    is_stdlib = file is None or (file.startswith(sysconfig.get_path("stdlib")) and "-packages" not in file)
    description = "Python's own module" if is_stdlib else "another module"
    return InvalidArgument(
        f"`{loaded.__name__}` is {description} ({file or 'built in'}), not your ./{user_file}", "rename your file"
    )


def _choose_hint(module_name: str, error: BaseException) -> str:
    """Return advice on how to fix the `error` that importing the tasks module has raised."""
    if module_name.endswith(".py"):  # The user has given a path instead of a module name.
        parts = Path(module_name).with_suffix("").parts
        return f"give the name of the module: {'.'.join(parts) if all(map(str.isidentifier, parts)) else parts[-1]}"
    if isinstance(error, (Timeout, NoQuorum)):
        return f"put what needs a broker under {MAIN_GUARD}: the pool imports the module before it runs jobs"
    if not isinstance(error, ModuleNotFoundError):
        return f"`python -c 'import {module_name}'` must work"
    if error.name != module_name.partition(".")[0]:  # The tasks module exists, but something that it imports does not.
        return missing_module_hint()
    return "go to the directory in which it lies, or add that directory to PYTHONPATH"


def missing_module_hint() -> str:
    """Return the hint for a missing library, which the user may have installed for a different Python."""
    return (
        f"the pool runs on {sys.executable}: install the library there, or add the directory of a module to PYTHONPATH"
    )


def format_error_location(error: BaseException) -> str:
    """Return " (FILE, line N)" for the user's code in which an import failed, or "" if it failed elsewhere."""
    frames = [
        entry
        for entry in traceback.walk_tb(error.__traceback__)
        if root_of(entry[0]) not in ("importlib", _PENSTOCK_PACKAGE)
    ]
    return f" ({frames[-1][0].f_code.co_filename}, line {frames[-1][1]})" if frames else ""


def root_of(frame: FrameType) -> str:
    """Return the top-level package of the code that runs in this frame."""
    return str(frame.f_globals.get("__name__", "")).partition(".")[0]
