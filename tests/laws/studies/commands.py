"""Writes the files and the command line of `penstock job run --local --resume`, and runs its commands in turn."""

import shlex
import subprocess
import sys
from pathlib import Path

from ..stage import START_S
from .control import Call
from .plan import POINTS, Plan, Version

MODES = ("fast", "exact")  # the second list

# The first block does for commands what `gate.py` does for calls. It computes the names of its files, which
# are therefore no inputs.
WORK = """\
if [ -n "$LAWS_FREE_CALLS" ]; then
    echo >> "$(echo start)ed"
    if [ "$(wc -l < "$(echo start)ed")" -gt "$LAWS_FREE_CALLS" ]; then
        touch "$(echo hel)d"
        sleep 300
    fi
fi
read gain < "gain${2#point}.txt"
if [ "$gain" = unknown ]; then
    echo "$2 has no gain" >&2
    exit 3
fi
echo "$2 gives $(($1 * gain + offset))" $3
"""


def render_files(plan: Plan, version: Version) -> dict[str, str]:
    """Return the contents of the user's files by name."""
    files = {
        "work.sh": f"offset={version.offset}\n{WORK}",
        "list.txt": "".join(f"{item}\n" for item in _list_items(version)),
    }
    for point, gain in zip(POINTS, version.gains, strict=True):
        files[f"gain{point}.txt"] = "unknown\n" if point == version.failing_point else f"{gain}\n"
    return files


def list_recorded_files(plan: Plan, rows: list[dict]) -> set[str]:
    """Return the script. It computes the names of its other files, so `--resume` does not record these."""
    return {"work.sh"} if any(row["status"] == "done" for row in rows) else set()


def build_command(plan: Plan, version: Version) -> list[str]:
    work = ["--", "sh", "work.sh", str(version.factor)]
    items = _list_items(version)
    arguments = {
        "one": [*work, "{}", ":::", *items],
        "two": [*work, "{1}", "{2}", ":::", *items, ":::", *MODES],
        "array": ["--array", ",".join(map(str, _list_indexes(version))), *work, "{index}"],
        "lines": ["--each-line", "list.txt", *work, "{}"],
    }
    options = ["--local", "--resume", "study", "-j", str(plan.workers)]
    return [sys.executable, "-m", "penstock", "job", "run", *options, *arguments[plan.lists]]


def run_control(plan: Plan, version: Version, directory: Path) -> list[Call]:
    if plan.lists == "array":
        parameter_sets = [{"index": index} for index in _list_indexes(version)]
    elif plan.lists == "two":
        parameter_sets = [{"item1": item, "item2": mode} for item in _list_items(version) for mode in MODES]
    else:
        parameter_sets = [{"item": item} for item in _list_items(version)]
    return [_run_command(version.factor, parameters, directory) for parameters in parameter_sets]


def _list_items(version: Version) -> list[str]:
    return [f"point{point}" for point in version.grid]


def _list_indexes(version: Version) -> list[int]:
    return sorted(set(version.grid))


def _run_command(factor: int, parameters: dict, directory: Path) -> Call:
    argv = ["sh", "work.sh", str(factor), *map(str, parameters.values())]
    process = subprocess.run(argv, cwd=directory, capture_output=True, text=True, timeout=START_S)
    arguments = parameters | {"command": shlex.join(argv)}
    if process.returncode:
        return Call("commands", arguments, "dead", error=f"code {process.returncode}")
    results = {"result.exit_code": 0, "result.stdout": process.stdout, "result.stderr": process.stderr}
    return Call("commands", arguments, "done", results)
