"""Keeps a study directory of a release for the tests of all later releases. This command writes the archive:

    TZ=UTC PYTHONPATH=tests .venv/bin/python -P -m upgrade.keep_study 0.4.0

tests/upgrade/0.4.0-study.tar.xz has a program, the directory that the program wrote with `Executor.local("study")`, and
`written.json`, which says when and with which Python that happened. Use the Python of continuous integration.
Since 0.5.0, a second program has used the same study, and was interrupted.
"""

import json
import os
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path
from typing import Any, Final

from .keep import NOT_KEPT, archive_of, without_owner
from .old_release import FOURTH, OldRelease

COUNT: Final = 3  # The number of stored calls of each function.
RUN_S: Final = 120.0
MODEL: Final = """\
from dataclasses import dataclass


@dataclass
class Throw:
    speed: int
    height: float


def height(speed, gravity):
    return speed**2 / (2 * gravity)
"""
PROGRAM: Final = """\
import json
import sys

import model
import penstock

GRAVITY = 2


def note(name, speed):
    with open("calls.txt", "a") as file:
        print(name, speed, file=file)


def by_code(speed, options):
    note("by_code", speed)
    return model.Throw(speed, model.height(speed, GRAVITY))


def by_version(speed, options):
    note("by_version", speed)
    return model.Throw(speed, model.height(speed, GRAVITY))


speeds = range(int(sys.argv[1]))
options = [{"tags": {"a", "b"}, "steps": [1.5, None, (True, b"raw")], "start": model.Throw(0, 0.0)}] * len(speeds)
heights = {}
for function, version in ((by_code, None), (by_version, "1")):
    with penstock.Executor.local("study", max_workers=1, version=version) as executor:
        heights[function.__name__] = [throw.height for throw in executor.map(function, speeds, options)]
print(json.dumps(heights))
"""
# The variable JOB_ID belongs to batch systems, so it does not count as an input. It has the pid to interrupt.
INTERRUPTED: Final = """\
import json
import os
import signal
import sys
import time
from dataclasses import dataclass

import penstock
from penstock import NotFound


@dataclass
class Landing:
    distance: int


def note(text):
    with open("calls.txt", "a") as file:
        print(text, file=file)


def land(speed):
    note(f"land {speed}")
    return Landing(2 * speed)


def look_up(speed):
    note(f"look_up {speed}")
    try:
        raise NotFound(f"no record of {speed}")
    except penstock.NotFound as error:
        return error.message


def train():
    job = penstock.current_job()
    job.step("prepare", note, "prepare")
    note(f"train from {job.saved}")
    if program := os.environ["JOB_ID"]:
        job.save("halfway")
        os.kill(int(program), signal.SIGINT)
        time.sleep(60)
    return job.saved


os.environ["JOB_ID"] = str(os.getpid()) if os.environ.get("INTERRUPT") else ""
signal.signal(signal.SIGINT, signal.default_int_handler)
speeds, results = range(int(sys.argv[1])), {}
try:
    with penstock.Executor.local("study", max_workers=1) as executor:
        results["land"] = [each.distance for each in executor.map(land, speeds) if type(each) is Landing]
        results["look_up"] = list(executor.map(look_up, speeds))
        results["train"] = executor.submit(train).result()
except KeyboardInterrupt:
    results["train"] = "interrupted"
print(json.dumps(results))
"""


def write(release: OldRelease, directory: Path) -> None:
    """Write the programs into a new directory, and run them with the code of a release."""
    directory.mkdir()
    (directory / "model.py").write_text(MODEL)
    (directory / "throws.py").write_text(PROGRAM)
    _, calls = run(directory, COUNT, PYTHONPATH=str(release.path))
    assert len(calls) == 2 * COUNT, calls
    if release.version != FOURTH:
        (directory / "landings.py").write_text(INTERRUPTED)
        results, calls = run(directory, COUNT, "landings.py", PYTHONPATH=str(release.path), INTERRUPT="1")
        assert (results["train"], len(calls)) == ("interrupted", 2 * COUNT + 2), (results, calls)


def run(directory: Path, count: int, program: str = "throws.py", **variables: str) -> tuple[dict[str, Any], list[str]]:
    """Run a program with `count` inputs. Return the results of each function, and the calls that really ran."""
    calls = directory / "calls.txt"
    calls.touch()
    earlier = calls.read_text()  # Without these lines, the calls that have appended them would run again.
    command = [sys.executable, program, str(count)]
    output = subprocess.check_output(command, cwd=directory, env=os.environ | variables, timeout=RUN_S)
    return json.loads(output), sorted(calls.read_text().removeprefix(earlier).splitlines())


def declare_age(directory: Path) -> None:
    """Give the programs the age without which the results of releases up to 0.10.0 are not reused."""
    for program in directory.glob("*.py"):
        program.write_text(program.read_text().replace("max_workers=1", 'max_workers=1, reuse="1000d"'))


def unpack(version: str, directory: Path) -> dict[str, Any]:
    """Put the program and the study of a release into `directory`, and return the contents of `written.json`."""
    with tarfile.open(archive_of(f"{version}-study")) as archive:
        archive.extractall(directory)
    return json.loads((directory / "written.json").read_text())


def main() -> None:
    (version,) = sys.argv[1:]
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name, "project")
        write(OldRelease(Path(name, "old"), version), directory)
        written = {"at_ms": time.time_ns() // 1_000_000, "python": sys.implementation.cache_tag}
        (directory / "written.json").write_text(json.dumps(written))
        with tarfile.open(archive_of(f"{version}-study"), "w:xz", preset=9) as archive:
            archive.add(directory, ".", filter=choose_kept)


def choose_kept(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    return None if Path(member.name).name in {*NOT_KEPT, "lock", "__pycache__"} else without_owner(member)


if __name__ == "__main__":
    main()
