"""The code of a revision, and the programs that could be written for it."""

import shlex
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

from upgrade.old_release import RELEASES, ROOT, OldRelease

# For each version since the last release, the (part, choice) pairs that it introduces, and what programs did before.
INTRODUCED: dict[tuple[int, ...], dict[tuple[str, object], object]] = {
    (0, 11, 0): {("sender", way): "handler" for way in ("helper", "second_client", "helper_of_second_client")},
}


class Intention(NamedTuple):
    """Why a release does worse on purpose. `ceiling` is the most that this may add for each job or message."""

    reason: str
    ceiling: float


# For each version, what its pools and clients do worse on purpose. Each entry needs an upgrade note in the changelog.
INTENDED: dict[tuple[int, ...], dict[str, Intention]] = {}


class Release(NamedTuple):
    code: Path
    python: str  # This program imports `code` as `penstock`, and so do its children.

    def read_version(self) -> tuple[int, ...]:
        command = [self.python, "-P", "-c", "import penstock; print(penstock.__version__)"]
        return tuple(map(int, subprocess.check_output(command, text=True).split(".")))


WORKING_TREE = Release(ROOT, sys.executable)


def unpack(revision: str, directory: Path) -> Release:
    command = ["git", "rev-parse", "--verify", "--quiet", f"{RELEASES.get(revision, revision)}^{{commit}}"]
    commit = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout.strip()
    if not commit:
        raise ValueError(f"this checkout has no revision {revision}; name a commit or a release, such as 0.10.0")
    path, python = OldRelease(directory, commit).path, directory / "python"
    python.write_text(
        f"#!/bin/sh\nexport PYTHONPATH={shlex.quote(str(path))}${{PYTHONPATH:+:$PYTHONPATH}}\n"
        f'exec {shlex.quote(sys.executable)} "$@"\n'
    )
    python.chmod(0o755)
    return Release(path / "penstock", str(python))


def find_intention(finding: str, version: tuple[int, ...]) -> Intention | None:
    """Return why a release after `version` has accepted a finding, or None if no release has."""
    return next((known[finding] for since, known in INTENDED.items() if version < since and finding in known), None)


def replace_new_choices(plan, version: tuple[int, ...]) -> dict[str, object]:
    """Return the changes that make a plan a program of `version`."""
    return {
        part: earlier
        for since, choices in INTRODUCED.items()
        for (part, choice), earlier in choices.items()
        if version < since and getattr(plan, part, None) == choice
    }
