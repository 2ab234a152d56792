"""Applies the `setup` of `Executor.cluster`, and tells the workers which variables come from it."""

from __future__ import annotations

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
from ...capture.inputs.record import LINK, LISTED, READ, Record, state_of, text_in
from ...common.errors import InvalidArgument

_SOURCED: Final = "PENSTOCK_SOURCED"  # Each of its lines has a working directory, a tab, and a file that bash has run.
_ASSIGNS: Final = re.compile(r"""\s*(export\s+)?(\w+=[\w$/:.,+~{}"'-]*(\s+|$))*""")


def traced(setup: str) -> str:
    """Return a bash script that runs `setup`, and exports the names of the files that it has read with `source`."""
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
    before = dict(os.environ)
    with TemporaryFile() as file:
        report = f"import json, os; os.write({file.fileno()}, json.dumps(dict(os.environ)).encode())"
        script = f"set -e\n{traced(setup)}\nexec {shlex.join([sys.executable, '-I', '-S', '-c', report])}"
        # The commands are no argument, because all users can read those.
        bash = ["bash", "-c", 'eval "$(cat)"']
        done = subprocess.run(bash, input=os.fsencode(script), stdout=2, pass_fds=[file.fileno()], check=False)
        file.seek(0)
        if not (found := file.read()):
            raise InvalidArgument(f"setup has exited with code {done.returncode}", "its output is on stderr")
    os.environ.clear()
    os.environ.update(json.loads(found))
    mark_variables(setup, before, path)


def mark_variables(setup: str, before: Mapping[str, str], path: list[str]) -> None:
    """Tell the workers what `setup` has changed, since the program cannot check that. `path` is its `sys.path`."""
    files = [(kind, name, state_of(kind, name)) for kind, name in sorted({*_files_used(setup, before)})]
    only_assigns = all(map(_ASSIGNS.fullmatch, re.split(r"[;\n]", setup)))
    os.environ[SETUP_FILES] = (
        "" if only_assigns else Record((*files,), "", socket.gethostname(), "", False).pack().hex()
    )
    changed = (item for item in os.environ.items() if item[0] != SETUP and before.get(item[0]) != item[1])
    os.environ[OF_SETUP] = " ".join(digest_of_variable(*item).hex() for item in changed)
    os.environ[PATH_BEFORE] = before.get("PATH", "")
    os.environ[LIBRARY_PATH_BEFORE] = before.get("LD_LIBRARY_PATH", "")
    old = _entries(before.get("PYTHONPATH", ""))
    new = _entries(os.environ.get("PYTHONPATH", ""))
    added = [it for it in new if it not in old or new.index(it) < old.index(it)]
    os.environ[SETUP_PATH] = os.pathsep.join(added)
    os.environ[SETUP_WARNINGS] = "".join(
        f"{text}: run the commands of `setup` before you start the script\n" for text in _conflicts(added, path)
    )


def path_after_setup(path: list[str]) -> list[str]:
    """Return the program's `sys.path` as it would be if the program had started after `setup`."""
    if not os.environ.get(SETUP_PATH):
        return path
    entries = _entries(os.environ.get("PYTHONPATH", ""))
    later = {*entries, sysconfig.get_path("stdlib")}
    place = next((number for number, it in enumerate(path) if number and it in later), len(path))
    return [*dict.fromkeys([*path[:place], *entries, *path[place:]])]


def _files_used(setup: str, before: Mapping[str, str]) -> Iterator[tuple[int, str]]:
    """Yield the scripts and environment modules that `setup` has loaded, and the files that select default modules."""
    paths = (os.path.join(*line.split("\t")) for line in os.environ.pop(_SOURCED, "").splitlines())
    # The scripts of the system may differ between nodes.
    scripts = [it for it in paths if os.path.isfile(it) and is_data(it, os.getcwd())]
    yield from ((READ, it) for it in scripts)
    # Both Lmod and Environment Modules set these variables.
    names, files = (os.environ.get(it, "").split(":") for it in ("LOADEDMODULES", "_LMFILES_"))
    needs = re.findall(r"\b(?:load|add|depends.on|prereq)\b.*", "\n".join(text_in("", it) for it in files))
    words = {*re.findall(r"[\w./+-]+", "\n".join([setup, *needs, *(text_in("", it) for it in scripts)]))}
    for name, file in zip(names, files, strict=False):
        is_default = name not in words and os.path.dirname(name) in words
        if is_default or name in words or file not in ["", *before.get("_LMFILES_", "").split(":")]:
            included = re.findall(r"""\b(?:source|dofile)\b[^/\n]*[\s"'](/[^\s"']+)""", text_in("", file))
            yield from ((READ, it) for it in [file, *included])
        if is_default:
            directory = os.path.dirname(file)
            yield from ((LISTED, f"{directory}\0*"), (LINK, f"{directory}/default"))
            yield from ((READ, f"{directory}/{it}") for it in (".version", ".modulerc", ".modulerc.lua"))


def _conflicts(added: list[str], path: list[str]) -> Iterator[str]:
    """Yield a warning if `setup` selects another Python interpreter, or other copies of the program's modules."""
    for name in ("python", "python3"):
        python = shutil.which(name)
        is_new = python != shutil.which(name, path=os.environ[PATH_BEFORE])
        if python and is_new and not os.path.samefile(os.path.dirname(python), os.path.dirname(sys.executable)):
            yield f"`setup` selects {python}, but calls run on the script's {sys.executable}, with its libraries"
            break
    names = (module.name for module in pkgutil.iter_modules(added))
    if both := sorted(name for name in names if _file_of(name, path) not in (None, _file_of(name, added))):
        listed = ", ".join(both[:5]) + " and more" * (len(both) > 5)
        yield f"`setup` puts another copy of {listed} into PYTHONPATH, so calls may mix it with the script's copy"


def _file_of(module: str, path: list[str]) -> str | None:
    spec = PathFinder.find_spec(module, path)
    return os.path.realpath(spec.origin) if spec and spec.origin else None


def _entries(path: str) -> list[str]:
    return [os.path.abspath(entry) for entry in path.split(os.pathsep) if entry]
