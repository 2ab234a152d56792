"""Writes down what users can name: `python -m released.generate` prints it for the package that Python finds.

With a VERSION of `tests/upgrade/old_release.py`, it adds the list of this release to `names.txt`:

    cd tests && python -m released.generate 0.2.0
"""

import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path

from .command_line import command_line
from .comparison import Surface, surface
from .daemon_names import operations, settings
from .http_routes import http_routes
from .imports import imports
from .lists import read_lists, write_lists
from .promises import Promise
from .python_names import python_names
from .scenario import scenario

FOLDER = Path(__file__).parent
TESTS = FOLDER.parent
CODE, ANSWERS = "code", "answers"  # what the code says, and what only a running broker shows
NEW_CODE = "new-code"  # what a new release promises of the code, which leaves out what only internal members reach
OTHER_CODE = (imports, command_line, settings, operations, http_routes)
PARTS: dict[str, tuple[Callable[[], Iterator[Promise]], ...]] = {
    CODE: (python_names, *OTHER_CODE),
    NEW_CODE: (partial(python_names, follows_internal=False), *OTHER_CODE),
    ANSWERS: (scenario,),
}
KINDS = {  # with which words the lines of a part begin
    CODE: ("python", "import", "command", "variable", "exit", "setting", "operation", "http"),
    ANSWERS: ("run", "json", "reply", "event", "metrics"),
}


def read(lines: Iterable[str], part: str) -> Surface:
    """The lines of one part, by subject."""
    return surface(Promise.read(line) for line in lines if line.partition(" ")[0] in KINDS[part])


def surface_of(part: str, python_path: Path | None = None) -> list[str]:
    """The lines for the package in `python_path`, or for the installed one. A process of its own makes them, so that no
    module is there which a test has imported, and no variable of the user's."""
    places = [str(place) for place in (python_path, TESTS) if place is not None]
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": os.pathsep.join(places)}
    command = [sys.executable, "-P", "-m", "released.generate", part]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def write_release(version: str) -> None:
    from upgrade.old_release import RELEASES, OldRelease

    with tempfile.TemporaryDirectory() as folder:
        release = OldRelease(Path(folder), version)
        _describe(release.path)
        lines = [line for part in (NEW_CODE, ANSWERS) for line in surface_of(part, release.path)]
    lists = read_lists() | {version: lines}
    write_lists({name: lists[name] for name in RELEASES})


def _describe(path: Path) -> None:
    """The preview reads its own version from the metadata of an installed package."""
    metadata = path / "penstock-0.1.0.dist-info" / "METADATA"
    metadata.parent.mkdir(exist_ok=True)
    metadata.write_text("Metadata-Version: 2.1\nName: penstock\nVersion: 0.1.0\n", encoding="utf-8")


if __name__ == "__main__":
    wanted = sys.argv[1:] or [CODE, ANSWERS]
    if wanted[0] in PARTS:
        found = surface(promise for part in wanted for make in PARTS[part] for promise in make())
        sys.stdout.writelines(sorted(f"{Promise(subject, *sorted(traits))}\n" for subject, traits in found.items()))
    else:
        write_release(*wanted)
