"""The tour of the README: all that it shows after the installation, word for word.

`play(environment, place)` fails if something of it does not work. `environment`: the variables of a shell that finds
`penstock` and its `python`, such as `clean(directory / "bin")`. `place`: an empty directory.
"""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from kit.waiting import wait_until

from penstock.cli.local.ports import ReservedPorts

README = (Path(__file__).parents[2] / "README.md").read_text()
TASK, EXECUTOR, PROGRAM = re.findall(r"```python\n(.*?)```", README, re.S)
ANOTHER = "all results:"  # the first of these commands activates the environment
OURS = ("PENSTOCK", "PYTHON", "VIRTUAL_ENV", "CONDA")


def block(after: str) -> list[str]:
    """The commands behind a line of the README."""
    text = README.partition(f"{after}\n\n")[2].partition("\n\n")[0]
    assert text.startswith("    "), f"the README shows no commands after {after!r}"
    return [line.strip() for line in text.splitlines()]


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
    (place / "squares.py").write_text(TASK)
    ports = ReservedPorts()
    endpoint = ports.endpoint()
    environment = {**environment, "PENSTOCK_ENDPOINT": endpoint}
    _, first, *others = block(ANOTHER)
    (command,) = block("It runs until you press Ctrl-C:")
    up = [*shlex.split(command, comments=True), "--listen", endpoint]
    with subprocess.Popen(up, env=environment, cwd=place) as broker:
        try:
            wait_until(lambda: has_pool(environment) or broker.poll() is not None, "the broker and its pool are ready")
            assert run(first, environment, place) == "9\n"
            for each in others:
                run(each, environment, place)
            assert (place / "squares.txt").read_text().split() == ["9", *(str(x * x) for x in range(1, 1001))]
            for each in (*block("carry messages of any kind:"), *block("their primary is killed, run:")):
                run(each, environment, place)
            (place / "roots.py").write_text(EXECUTOR)
            assert run("python roots.py", environment, place) == "[1.0, 2.0, 3.0]\n"
            (place / "program.py").write_text(PROGRAM.replace("tcp://127.0.0.1:7470", endpoint))
            assert run("python program.py", environment, place) == "9.0\n"
        finally:
            broker.terminate()
            ports.close()


def has_pool(environment: Mapping[str, str]) -> bool:
    """Whether the pool has started, and made its queue."""
    command = ["penstock", "queue", "show", "squares"]
    return subprocess.run(command, env=environment, capture_output=True, check=False).returncode == 0
