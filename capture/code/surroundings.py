"""Reads the parts of a bundle besides modules: environment variables, data files, the script and library versions."""

import ast
import dis
import glob
import logging
import os
import re
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache, lru_cache
from types import CodeType
from typing import Final

from ...common import own_main
from ...common.errors import InvalidArgument, shown
from ...common.system import system
from ...sources.ambient import VOLATILE
from ...sources.modules import attributes_of, codes_in
from ...sources.own_files import is_of_study
from .variables import digest_of_variable

log = logging.getLogger("penstock")

# Libraries, notebooks and test runners set these environment variables for their own use, so they cause no warning.
_LIBRARY_VARIABLE: Final = re.compile(
    "(KMP|PYTEST|PYDEVD|PENSTOCK|TF2?|TPU|QT|JPY|COV_CORE|COVERAGE|SKLEARN|TORCHINDUCTOR|OPENBLAS_MAIN|GOTOBLAS)_|_"
    "|(TERM|CLICOLOR|CLICOLOR_FORCE|FORCE_COLOR|PAGER|GIT_PAGER|MPLBACKEND|LC_CTYPE|LINES|COLUMNS|LD_LIBRARY_PATH)$"
)
_warned: set[str] = set()


def read_variables(names: Iterable[str]) -> dict[str, str]:
    """Return the values of these environment variables. Raises InvalidArgument if one is not set."""
    for name in names:
        if not isinstance(name, str) or name not in os.environ:
            raise InvalidArgument(
                f"env names the variable {shown(name)}, which this program does not have",
                'give names of variables that are set, such as env=["DATA_SET"]',
            )
    return {name: os.environ[name] for name in names}


def warn_of_unsent_variables(sent_names: Collection[str]) -> None:
    """Warn about environment variables that this program has set or changed, but does not send with its calls.

    Each variable is reported only once.
    """
    names = sorted(
        name for name in select_changed_variables(os.environ) if name not in sent_names and name not in _warned
    )
    if names:
        _warned.update(names)
        log.warning(
            "this program has set %s, but its calls run with the environment of the pool: "
            "to send variables, write Executor(env=%r)",
            ", ".join(names),
            names,
        )


def digest_own_variables() -> dict[str, bytes]:
    """Return the short digest of each variable that this program has set, except those that a pool sets for itself."""
    return {name: digest_value(name) for name in select_changed_variables(os.environ) if not VOLATILE.match(name)}


def digest_value(name: str) -> bytes:
    """Return a digest of a variable that is too short to reveal a password."""
    return digest_of_variable(name, os.environ.get(name))[:3]


def select_changed_variables(variables: Mapping[str, str]) -> dict[str, str]:
    """Return those of some environment variables that this program has set or changed itself."""
    initial = _initial_environment()
    return {
        name: value
        for name, value in variables.items()
        if initial.get(name) != value and not _LIBRARY_VARIABLE.match(name)
    }


@cache
def _initial_environment() -> dict[str, str]:
    """Return the environment with which this process started, or the current environment if that is unavailable."""
    environment = own_main.environment or system.initial_environment()
    if "PATH" not in environment:  # `setproctitle` has overwritten the environment.
        return dict(os.environ)
    return environment


def matching_files(patterns: Sequence[str], directory: str) -> list[str]:
    """Return the absolute paths of the files that match these patterns. A directory stands for the files in it.

    As in a shell, a hidden file matches only if the pattern spells out its leading dot. Raises InvalidArgument if a
    pattern matches no file.
    """
    paths: list[str] = []
    for pattern in patterns:
        matches = [*_expand_pattern(os.path.expanduser(pattern), directory)]
        if not matches:
            raise InvalidArgument(
                f"files has {pattern!r}, which matches no file in {directory}",
                'give paths or patterns, such as files=["data/*.csv"]',
            )
        paths += matches
    return sorted({*paths})


def _expand_pattern(pattern: str, directory: str) -> Iterator[str]:
    """Yield the files that one pattern matches, and those in the directories that it matches, except a study's."""
    if os.path.exists(os.path.join(directory, pattern)):  # A real file name may contain glob characters.
        names = [pattern]
    else:
        names = glob.glob(pattern, root_dir=directory, recursive=True)

    for name in names:
        path = os.path.normpath(os.path.join(directory, name))
        candidates = [path]
        if os.path.isdir(path):
            candidates = glob.glob(os.path.join(glob.escape(path), "**"), recursive=True)
        yield from (candidate for candidate in candidates if os.path.isfile(candidate) and not is_of_study(candidate))


@cache
def definitions_in(text: bytes) -> bytes:
    """Return a script with all lines blanked except its functions and classes.

    Tracebacks need these lines. The rest is left out because it may contain a password.
    """
    lines = text.splitlines()
    retained_lines = [b""] * len(lines)
    with suppress(SyntaxError, ValueError):
        for node in ast.walk(ast.parse(text)):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
                retained_lines[node.lineno - 1 : node.end_lineno] = lines[node.lineno - 1 : node.end_lineno]
    return b"\n".join(retained_lines)


@lru_cache(maxsize=1_000)
def imports_of(code: CodeType) -> frozenset[str]:
    """Return the names of the modules that the bytecode of a function imports."""
    instructions = (instruction for inner in codes_in(code) for instruction in dis.get_instructions(inner))
    return frozenset(instruction.argval for instruction in instructions if instruction.opname == "IMPORT_NAME")


def library_versions() -> dict[str, str]:
    """Return the `__version__` of each imported third-party package that has one."""
    versions = {}
    for name, module in sys.modules.copy().items():
        if "." not in name and name not in sys.stdlib_module_names and not name.startswith(("_", "penstock")):
            version = attributes_of(module).get("__version__")
            if isinstance(version, str):
                versions[name] = str(version)
    return versions
