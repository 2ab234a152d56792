"""The tour of the README: all that it shows after the installation, word for word.

The three hosts are left to `tests/faults/test_joining.py`.

`play(environment, place)` fails if something of it does not work. `environment`: the variables of a shell that finds
`penstock` and its `python`, such as `clean(directory / "bin")`. `place`: an empty directory.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Mapping
from contextlib import closing, contextmanager
from pathlib import Path

from kit.examples import blocks, transcript, write_files
from kit.project import ROOT
from kit.reader import LIMIT_S, Command, missing_line
from kit.waiting import wait_until

from penstock.cli.local.ports import ReservedPorts

PAGE = "../README.md"
README = (ROOT / "README.md").read_text()
*INSTALL, SERVE = next(block.text for block in blocks(PAGE) if block.language == "sh").splitlines()
(ACTIVATE,) = re.findall(r"`(\. .*?)`", README)
TOP, WEB, UP, JOB_RUN = re.findall(r"`(penstock .*?)`", README)
OURS = ("PENSTOCK", "PYTHON", "VIRTUAL_ENV", "CONDA")


def clean(programs: Path) -> dict[str, str]:
    """The variables of a shell that finds the programs of this directory first, and none of those beside this
    Python."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(OURS)}
    path = [each for each in kept["PATH"].split(os.pathsep) if Path(each) != Path(sys.executable).parent]
    return {**kept, "PATH": os.pathsep.join([str(programs), *path])}


def run(command: str, environment: Mapping[str, str], place: Path) -> str:
    """What a command of the README prints. Fails if it fails."""
    words = ["bash", "-o", "pipefail", "-c", command]
    done = subprocess.run(words, env=environment, cwd=place, stdout=subprocess.PIPE, text=True, check=False)
    assert done.returncode == 0, command
    return done.stdout


def play(environment: Mapping[str, str], place: Path) -> None:
    write_files(PAGE, place)
    messages, jobs, executor = (each for it in blocks(PAGE) if it.language == "console" for each in transcript(it))

    def follow(line, shown):
        assert missing_line(shown, printed := run(f"{line} 2>&1", environment, place)) is None, printed

    @contextmanager
    def running(line, awaited):
        command = Command(f"exec {line}", place, environment)
        try:
            wait_until(lambda: awaited in command.screen() or command.has_exited(), line, LIMIT_S)
            assert awaited in command.screen(), command.screen()
            yield
        finally:
            command.stop()

    with closing(ReservedPorts()) as ports:
        endpoint = ports.endpoint()
        environment = {**environment, "PENSTOCK_ENDPOINT": endpoint, "TERM": "xterm"}
        with running(f"{SERVE} --listen {endpoint}", " started "):
            follow(*messages)
            with running(TOP, "work"), running(f"{WEB} --listen {ports.endpoint().removeprefix('tcp://')}", "http://"):
                pass
        with running(f"{UP} --listen {endpoint}", "Ctrl-C stops"):
            follow(*jobs)
        follow(*executor)
        assert run(f"{JOB_RUN} --local -- echo {{}} ::: hello", environment, place) == "hello\n"
