"""Applies the `setup` of `Executor.cluster`, and tells the workers which variables come from it."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
from collections.abc import Mapping
from tempfile import TemporaryFile

from ...client.code.variables import OF_SETUP, PATH_BEFORE, SETUP, digest_of_variable
from ...peers.errors import InvalidArgument


def run_setup(setup: str) -> None:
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
    mark_variables(before)


def mark_variables(before: Mapping[str, str]) -> None:
    """Tell the workers which variables `setup` has changed, since the program cannot check these for reuse."""
    changed = (item for item in os.environ.items() if item[0] != SETUP and before.get(item[0]) != item[1])
    os.environ[OF_SETUP] = " ".join(digest_of_variable(*item).hex() for item in changed)
    os.environ[PATH_BEFORE] = before.get("PATH", "")
