"""The code of a revision, and the programs that could be written for it."""

import shlex
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

from upgrade.old_release import RELEASES, ROOT, OldRelease

from .comparison import FAILED_BATCH, FAILED_LIST, LOSS, MISSING_QUEUE, SHARED_OUTAGE

# For each version, the choices that it has introduced, and what programs did before.
INTRODUCED = {
    (0, 8, 0): {
        ("returns", "array"): "list",
        ("receive", "run"): "loop",
        ("receive", "run_workers"): "workers",
        ("send", "json"): "send",
        ("receipt", "result"): "wait",
        ("bad", "reject_error"): "reject",
    },
    (0, 9, 0): {("marker", "transaction"): "none", ("marker", "submit"): "none", ("put_off", True): False},
    (0, 10, 0): {
        **{("deploy", change): "none" for change in ("added", "renamed", "removed", "broken")},
        **{("notes", client): "none" for client in ("own_client", "service_client")},
    },
}


class Intention(NamedTuple):
    """Why a release does worse on purpose. `ceiling` is the most that this may add for each job or message."""

    reason: str
    ceiling: float


LARGER_BATCHES = "batches grow sooner, so a failed call holds more jobs (decision 67)"
NO_DROPS = "a service no longer gets past a refusal by dropping its outputs (decision 63)"
NAMED_QUEUE = "a handler's NotFound counts, since its message may name the queue (decision 63)"
FAIR_LEASES = "a fast queue no longer waits behind the leased jobs of a slow queue, so it goes on during an outage"
# For each version, what its pools and clients do worse on purpose. Each entry needs an upgrade note in the changelog.
INTENDED = {
    (0, 8, 0): {
        f"reruns {FAILED_BATCH}": Intention(LARGER_BATCHES, 2),
        f"reruns {FAILED_LIST}": Intention(LARGER_BATCHES, 2),
        f"failures {FAILED_LIST}": Intention(LARGER_BATCHES, 0.25),
        f"reruns {LOSS}": Intention(NO_DROPS, 1),
        f"failures {MISSING_QUEUE}": Intention(NAMED_QUEUE, 0.25),
    },
    (0, 9, 0): {f"reruns {SHARED_OUTAGE}": Intention(FAIR_LEASES, 0.25)},
}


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
        raise ValueError(f"this checkout has no revision {revision}; name a commit or a release, such as 0.7.0")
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
