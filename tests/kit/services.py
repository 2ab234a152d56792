"""Stand-ins for systemctl and loginctl, which only record their arguments. No test reaches a real systemd."""

import re
import shlex
from pathlib import Path


def write_stand_ins(directory: Path) -> None:
    directory.mkdir()
    for name in ("systemctl", "loginctl"):
        (directory / name).write_text(f'#!/bin/sh\necho {name} "$@" >>"$(dirname "$0")/calls"\n')
        (directory / name).chmod(0o755)


def read_command(unit: Path) -> list[str]:
    """Return the words of a unit's ExecStart, as systemd passes them to the program."""
    (line,) = re.findall(r"^ExecStart=(.*)", unit.read_text(), re.MULTILINE)
    return [word.replace("%%", "%").replace("$$", "$") for word in shlex.split(line)]
