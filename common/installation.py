"""Builds the hint that tells a user how to install a missing optional library.

Penstock itself may not be in any package index, or may have been installed from a directory that no longer exists. But
the libraries of its extras are in the public index, and its metadata lists them. So the hint names these libraries,
which works however Penstock was installed.
"""

import re
import shlex
import sys
from importlib.util import find_spec

PACKAGE = "penstock-broker"


def install_hint(extra: str) -> str:
    """Return the shell command that installs this extra's libraries for the running Python."""
    from importlib.metadata import PackageNotFoundError, requires  # Imported here because it is slow.

    try:
        # Each line has the form `library>=1.0; extra == "name"`. The part after the semicolon is its marker.
        requirements = [line.partition(";") for line in requires(PACKAGE) or ()]
    except PackageNotFoundError:  # Penstock is running from source, for example through PYTHONPATH.
        return f"install what pyproject.toml lists for the extra {extra!r}"

    libraries = [
        library.strip() for library, _, marker in requirements if re.search(rf"extra == ['\"]{extra}['\"]", marker)
    ]

    # An environment without pip was probably created by uv, which omits pip on purpose.
    python = sys.executable
    pip = [python, "-m", "pip", "install"] if find_spec("pip") else ["uv", "pip", "install", "--python", python]
    return shlex.join([*pip, *libraries])


def python_command() -> list[str]:
    """Return the command for another Python process with this interpreter's options -O, -W and -X."""
    x_options = (f"-X{name}" if value is True else f"-X{name}={value}" for name, value in sys._xoptions.items())
    return [sys.executable, *["-O"] * sys.flags.optimize, *(f"-W{option}" for option in sys.warnoptions), *x_options]
