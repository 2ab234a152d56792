"""Applies the `setup` of `Executor.cluster`, and tells the workers which variables come from it."""

import json
import os
import pkgutil
import re
import shlex
import shutil
import socket
import subprocess
import sys
import sysconfig
from collections.abc import Iterator, Mapping
from importlib.machinery import PathFinder
from tempfile import TemporaryFile
from typing import Final

from ...capture.code.variables import (
    LIBRARY_PATH_BEFORE,
    OF_SETUP,
    PATH_BEFORE,
    SETUP,
    SETUP_FILES,
    SETUP_PATH,
    SETUP_WARNINGS,
    digest_of_variable,
)
from ...capture.inputs.origins import is_data
from ...capture.inputs.record import LINK, LISTED, READ, Record, state_of
from ...common.errors import InvalidArgument
from ...sources.distributions import read_metadata_file

_SOURCED: Final = "PENSTOCK_SOURCED"  # Each of its lines has a working directory, a tab, and a file that bash has run.
_ASSIGNS: Final = re.compile(r"""\s*(export\s+)?(\w+=[\w$/:.,+~{}"'-]*(\s+|$))*""")


def trace_sourced_files(setup: str) -> str:
    """Return a bash script that runs `setup`, and exports the names of the files that it has read with `source`."""
    # bash runs the DEBUG trap before each command, and with `set -T` also in sourced files. The trap appends the
    # working directory and the current file to the variable, unless they are already in it.
    lines = [
        f"{_SOURCED}=",
        f'_penstock_note() {{ [[ $2 = "$0" || ${_SOURCED} = *"$1\t$2\n"* ]] || {_SOURCED}+="$1\t$2\n"; }}',
        """set -T; trap '_penstock_note "$PWD" "${BASH_SOURCE[0]-}" "$_"' DEBUG""",  # The last argument preserves $_.
        *setup.splitlines(),
        f"trap - DEBUG; export {_SOURCED}",
    ]
    return "\n".join(lines) if setup else ""


def run_setup(setup: str, path: list[str]) -> None:
    """Run `setup` in the program's own batch job, and take over its variables. Raises InvalidArgument if it fails."""
    old_environment = dict(os.environ)
    with TemporaryFile() as file:
        # After `setup`, bash becomes a Python process that writes its environment into the temporary file.
        report = f"import json, os; os.write({file.fileno()}, json.dumps(dict(os.environ)).encode())"
        script = f"set -e\n{trace_sourced_files(setup)}\nexec {shlex.join([sys.executable, '-I', '-S', '-c', report])}"
        # The commands are no argument, because all users can read those.
        bash = ["bash", "-c", 'eval "$(cat)"']
        result = subprocess.run(bash, input=os.fsencode(script), stdout=2, pass_fds=[file.fileno()], check=False)
        file.seek(0)
        if not (output := file.read()):
            raise InvalidArgument(f"setup has exited with code {result.returncode}", "its output is on stderr")

    os.environ.clear()
    os.environ.update(json.loads(output))
    mark_variables(setup, old_environment, path)


def mark_variables(setup: str, old_environment: Mapping[str, str], path: list[str]) -> None:
    """Record in environment variables what `setup` has changed, for the workers, since the program cannot check that.

    `old_environment` is the environment before `setup`, and `path` is the program's `sys.path`.
    """
    # Record the state of the files that `setup` has used, unless it only assigns variables.
    files = [(kind, name, state_of(kind, name)) for kind, name in sorted({*_find_used_files(setup, old_environment)})]
    only_assigns = all(map(_ASSIGNS.fullmatch, re.split(r"[;\n]", setup)))
    if only_assigns:
        os.environ[SETUP_FILES] = ""
    else:
        record = Record(tuple(files), directory="", host=socket.gethostname(), prefix="", is_incomplete=False)
        os.environ[SETUP_FILES] = record.pack().hex()

    # Record a digest of each variable that it has changed.
    changed = {
        name: value for name, value in os.environ.items() if name != SETUP and old_environment.get(name) != value
    }
    os.environ[OF_SETUP] = " ".join(digest_of_variable(name, value).hex() for name, value in changed.items())
    os.environ[PATH_BEFORE] = old_environment.get("PATH", "")
    os.environ[LIBRARY_PATH_BEFORE] = old_environment.get("LD_LIBRARY_PATH", "")

    # Record the directories that it has added to PYTHONPATH or moved forward, and warnings about conflicts.
    old_entries = _split_path(old_environment.get("PYTHONPATH", ""))
    new_entries = _split_path(os.environ.get("PYTHONPATH", ""))
    added = [
        entry
        for entry in new_entries
        if entry not in old_entries or new_entries.index(entry) < old_entries.index(entry)
    ]
    os.environ[SETUP_PATH] = os.pathsep.join(added)
    os.environ[SETUP_WARNINGS] = "".join(
        f"{text}: run the commands of `setup` before you start the script\n" for text in _find_conflicts(added, path)
    )


def path_after_setup(path: list[str]) -> list[str]:
    """Return the program's `sys.path` as it would be if the program had started after `setup`."""
    if not os.environ.get(SETUP_PATH):
        return path
    entries = _split_path(os.environ.get("PYTHONPATH", ""))
    # Python puts PYTHONPATH behind the script's directory, which comes first, and before the standard library.
    later_entries = {*entries, sysconfig.get_path("stdlib")}
    position = next((number for number, entry in enumerate(path) if number and entry in later_entries), len(path))
    return [*dict.fromkeys([*path[:position], *entries, *path[position:]])]


def _find_used_files(setup: str, old_environment: Mapping[str, str]) -> Iterator[tuple[int, str]]:
    """Yield the scripts and environment modules that `setup` has loaded, and the files that select default modules.

    Each item is a kind of use and a path: READ for a file, LINK for a link, or LISTED for a directory with a pattern.
    """
    # `trace_sourced_files` has put a line into this variable for each script: its directory, a tab, and its name.
    paths = (os.path.join(*line.split("\t")) for line in os.environ.pop(_SOURCED, "").splitlines())
    # The scripts of the system may differ between nodes.
    scripts = [path for path in paths if os.path.isfile(path) and is_data(path, os.getcwd())]
    yield from ((READ, path) for path in scripts)

    # Both Lmod and Environment Modules list the names and the files of the loaded modules in these variables.
    names, files = (os.environ.get(variable, "").split(":") for variable in ("LOADEDMODULES", "_LMFILES_"))
    mentioned_names = _collect_words(setup, scripts, files)
    files_before = ["", *old_environment.get("_LMFILES_", "").split(":")]

    for name, file in zip(names, files, strict=False):
        # A module has its default version if only its name without the version is mentioned.
        is_default = name not in mentioned_names and os.path.dirname(name) in mentioned_names
        if is_default or name in mentioned_names or file not in files_before:
            included = re.findall(r"""\b(?:source|dofile)\b[^/\n]*[\s"'](/[^\s"']+)""", read_metadata_file("", file))
            yield from ((READ, path) for path in [file, *included])
        if is_default:
            yield from _list_default_selectors(os.path.dirname(file))


def _collect_words(setup: str, scripts: list[str], module_files: list[str]) -> set[str]:
    """Return the words of `setup`, of its scripts, and of the lines in which module files load other modules."""
    module_text = "\n".join(read_metadata_file("", path) for path in module_files)
    load_commands = re.findall(r"\b(?:load|add|depends.on|prereq)\b.*", module_text)
    script_texts = [read_metadata_file("", path) for path in scripts]
    return set(re.findall(r"[\w./+-]+", "\n".join([setup, *load_commands, *script_texts])))


def _list_default_selectors(directory: str) -> Iterator[tuple[int, str]]:
    """Yield what selects the default among the versions of a module in `directory`, as kinds of use and paths."""
    yield LISTED, f"{directory}\0*"
    yield LINK, f"{directory}/default"
    for filename in (".version", ".modulerc", ".modulerc.lua"):
        yield READ, f"{directory}/{filename}"


def _find_conflicts(added: list[str], path: list[str]) -> Iterator[str]:
    """Yield a warning if `setup` selects another Python interpreter, or other copies of the program's modules.

    `added` has the directories that `setup` has put into PYTHONPATH, and `path` is the program's `sys.path`.
    """
    for name in ("python", "python3"):
        python = shutil.which(name)
        is_new = python != shutil.which(name, path=os.environ[PATH_BEFORE])
        if python and is_new and not os.path.samefile(os.path.dirname(python), os.path.dirname(sys.executable)):
            yield f"`setup` selects {python}, but calls run on the script's {sys.executable}, with its libraries"
            break

    # Find the modules in the added directories that the program would import from another file.
    names = (module.name for module in pkgutil.iter_modules(added))
    if duplicates := sorted(name for name in names if _file_of(name, path) not in (None, _file_of(name, added))):
        names_text = ", ".join(duplicates[:5])
        if len(duplicates) > 5:
            names_text += " and more"
        yield f"`setup` puts another copy of {names_text} into PYTHONPATH, so calls may mix it with the script's copy"


def _file_of(module: str, path: list[str]) -> str | None:
    spec = PathFinder.find_spec(module, path)
    return os.path.realpath(spec.origin) if spec and spec.origin else None


def _split_path(path: str) -> list[str]:
    return [os.path.abspath(entry) for entry in path.split(os.pathsep) if entry]
