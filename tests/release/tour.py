"""The tour of the README: all that it shows after the installation, word for word.

The three hosts are left to `tests/faults/test_joining.py`.

`play(environment, place)` fails if something of it does not work. `environment`: the variables of a shell that finds
`penstock` and its `python`, such as `clean(directory / "bin")`. `place`: an empty directory.
"""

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
INSTALL = next(block.text for block in blocks(PAGE) if block.language == "sh").splitlines()
(ACTIVATE,) = re.findall(r"`(\. \S+)`", README)
UP_BILLING, TOP, WEB, SERVE, UP_MODEL, JOB_RUN = re.findall(r"`(penstock .*?)`", README)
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
    consoles = [block for block in blocks(PAGE) if block.language == "console"]
    study, table, service, jobs = (command for console in consoles for command in transcript(console))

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
        follow(*study)
        follow(*table)
        with running(f"{UP_BILLING} --listen {endpoint}", "Ctrl-C stops"):
            follow(*service)
            web_address = ports.endpoint().removeprefix("tcp://")
            with running(TOP, "orders"), running(f"{WEB} --listen {web_address}", "http://"):
                pass
        with running(f"{SERVE} --listen {endpoint}", " started "):
            pass
        with running(f"{UP_MODEL} --listen {endpoint}", "Ctrl-C stops"):
            follow(*jobs)
        assert run(f"{JOB_RUN} --local -- echo {{}} ::: hello", environment, place) == "hello\n"
