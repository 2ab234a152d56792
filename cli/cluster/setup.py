"""Applies the `setup` of `Executor.cluster`, and tells the workers which variables come from it."""

from __future__ import annotations

import json
import os
import pkgutil
import shlex
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterator, Mapping
from importlib.machinery import PathFinder
from tempfile import TemporaryFile

from ...client.code.variables import (
    LIBRARY_PATH_BEFORE,
    OF_SETUP,
    PATH_BEFORE,
    SETUP,
    SETUP_PATH,
    SETUP_WARNINGS,
    digest_of_variable,
)
from ...peers.errors import InvalidArgument


def run_setup(setup: str, path: list[str]) -> None:
    """Run `setup` in the program's own batch job, and take over its variables. Raises InvalidArgument if it fails."""
    before = dict(os.environ)
    with TemporaryFile() as file:
        report = f"import json, os; os.write({file.fileno()}, json.dumps(dict(os.environ)).encode())"
        script = f"set -e\n{setup}\nexec {shlex.join([sys.executable, '-I', '-S', '-c', report])}"
        # The commands are no argument, because all users can read those.
        bash = ["bash", "-c", 'eval "$(cat)"']
        done = subprocess.run(bash, input=os.fsencode(script), stdout=2, pass_fds=[file.fileno()], check=False)
        file.seek(0)
        if not (found := file.read()):
            raise InvalidArgument(f"setup has exited with code {done.returncode}", "its output is on stderr")
    os.environ.clear()
    os.environ.update(json.loads(found))
    mark_variables(before, path)


def mark_variables(before: Mapping[str, str], path: list[str]) -> None:
    """Tell the workers what `setup` has changed, since the program cannot check that. `path` is its `sys.path`."""
    changed = (item for item in os.environ.items() if item[0] != SETUP and before.get(item[0]) != item[1])
    os.environ[OF_SETUP] = " ".join(digest_of_variable(*item).hex() for item in changed)
    os.environ[PATH_BEFORE] = before.get("PATH", "")
    os.environ[LIBRARY_PATH_BEFORE] = before.get("LD_LIBRARY_PATH", "")
    old, new = _entries(before.get("PYTHONPATH", "")), _entries(os.environ.get("PYTHONPATH", ""))
    added = [] if new == old else [it for it in new if it not in old or new.index(it) < old.index(it)]
    os.environ[SETUP_PATH] = os.pathsep.join(added)
    os.environ[SETUP_WARNINGS] = "".join(
        f"penstock: {text}: run the commands of `setup` before you start the script\n"
        for text in _conflicts(added, path)
    )


def path_after_setup(path: list[str]) -> list[str]:
    """Return the program's `sys.path` as it would be if the program had started after `setup`."""
    if not os.environ.get(SETUP_PATH):
        return path
    entries = _entries(os.environ.get("PYTHONPATH", ""))
    later = {*entries, sysconfig.get_path("stdlib")}
    place = next((number for number, it in enumerate(path) if number and it in later), len(path))
    return [*dict.fromkeys([*path[:place], *entries, *path[place:]])]


def _conflicts(added: list[str], path: list[str]) -> Iterator[str]:
    """Describe how the Python environment after `setup` contradicts that of the program."""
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
