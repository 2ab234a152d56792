"""The command really plays both releases, and reports a bug that is planted in the working tree."""

import os
import re
import subprocess
import sys

import pytest
from kit.project import ROOT
from upgrade.old_release import LAST, RELEASES, unpack_release

import penstock

pytestmark = pytest.mark.slow

JOBS = "--set kind=plain trouble=passing cost=fixed sharing=priority event=none pools=1 count=12"
SERVICES = "--subject services --set base=manual receive=run"


def compare(arguments, revision=RELEASES[LAST]):
    command = [sys.executable, "-P", "-m", "laws.command", "--seed", "0", "--against", revision, *arguments.split()]
    environment = os.environ | {"PYTHONPATH": "tests"}
    return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=280)


@pytest.mark.long_except("services")
@pytest.mark.parametrize("arguments", [JOBS, SERVICES], ids=["jobs", "services"])
def test_each_pairing_of_releases_plays_with_its_own_broker(arguments, tmp_path):
    unpack_release(tmp_path, LAST)
    done = compare(f"{arguments} --keep {tmp_path}")
    assert done.returncode == 0, done.stdout + done.stderr
    new = penstock.__version__
    pairings = {"all-old": (LAST, LAST), "old-broker": (LAST, new), "all-new": (new, new), "old-clients": (new, LAST)}
    for pairing, (broker, pool) in pairings.items():
        (logs,) = tmp_path.glob(f"*/round1/{pairing}/0")
        if arguments == JOBS:
            assert {path.name for path in logs.glob("*-*.*.*")} == {f"broker-{broker}", f"pool-{pool}"}
        else:
            assert f"The broker has version {broker}." in (logs / "story.log").read_text()


@pytest.mark.long
@pytest.mark.parametrize(
    ("arguments", "findings"),
    [
        (f"{JOBS} --bug laws.jobs.bugs:BOUNDED", ["reruns", "calls"]),
        (f"{SERVICES} receive=loop --bug laws.services.bugs:INNOCENT", ["failures"]),
    ],
    ids=["jobs", "services"],
)
def test_a_planted_bug_does_worse_than_the_last_release(arguments, findings, tmp_path):
    unpack_release(tmp_path, LAST)
    done = compare(arguments)
    assert done.returncode == 1
    assert re.findall(r"^    (\S+), (.*?):", done.stdout, re.MULTILINE) == [("all-new", it) for it in findings]
    assert re.search(f"repeat: .* --against {RELEASES[LAST]}", done.stdout)


def test_an_unknown_revision_is_refused():
    done = compare(SERVICES, "no-such-commit")
    assert done.returncode == 2
    assert "no revision no-such-commit" in done.stderr
