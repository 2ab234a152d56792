"""`Executor.local("study")` reuses the results of an earlier release with an age, or to continue their run."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from kit.dated_daemon import set_date

from penstock.cli.local.processes import PENSTOCK

from . import keep, keep_study
from .old_release import FIFTH, FOURTH, NEXT, RELEASES, TENTH, unpack_release

pytestmark = pytest.mark.slow
VERSIONS = [version for version in RELEASES if keep.has_studies(version) and version != FOURTH]

# The study has the inputs 0 to 2, and the tests add the input 3.
HEIGHTS = {"by_code": [0, 0.25, 1, 2.25], "by_version": [0, 0.25, 1, 2.25]}
NEW_CALLS = ["by_code 3", "by_version 3"]
KILLED = """
import os, signal, penstock
from penstock.executor.reuse import run_record

with penstock.Executor.local("study", max_workers=1) as executor:
    print(*executor.map(os.urandom, [5, 6, 7]), flush=True)
    if "KILL" in os.environ:
        [record.flush() for record in run_record._open_records]
        os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.mark.parametrize("version", VERSIONS)
def test_only_new_calls_run_in_a_kept_study_with_an_age(
    version: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    written = keep_study.unpack(version, tmp_path / "moved")
    set_date(written["at_ms"] + 365 * 86_400_000, tmp_path, monkeypatch)
    keep_study.declare_age(tmp_path / "moved")
    # With another minor version of Python, only the calls that have a `version` are the same calls.
    again = [] if written["python"] == sys.implementation.cache_tag else ["by_code 0", "by_code 1", "by_code 2"]
    assert keep_study.run(tmp_path / "moved", 4) == (HEIGHTS, again + NEW_CALLS)


@pytest.mark.long_except(VERSIONS[0], VERSIONS[-1])
@pytest.mark.parametrize("version", VERSIONS)
def test_an_interrupted_study_is_reused_whole_and_continues(version, tmp_path, capfd, monkeypatch):
    written = keep_study.unpack(version, project := tmp_path / "moved")
    if written["python"] == sys.implementation.cache_tag:
        set_date(written["at_ms"] + 86_400_000, tmp_path, monkeypatch)
    else:
        keep_study.write(unpack_release(tmp_path / "old", version), project := tmp_path / "project")
    keep_study.declare_age(project)
    results, calls = keep_study.run(project, 3, "landings.py")
    # On Python 3.15, `dataclasses.MISSING` is a `sentinel`. Their digests have changed in 0.6.0.
    has_other_ids = version == FIFTH and sys.version_info >= (3, 15)
    assert calls == (["land 0", "land 1", "land 2"] if has_other_ids else []) + ["train from halfway"]
    assert results == {"land": [0, 2, 4], "look_up": [f"no record of {n}" for n in range(3)], "train": "halfway"}
    assert "reuse=False" not in capfd.readouterr().err


@pytest.mark.long
def test_without_an_age_the_calls_of_0_10_0_run_once_more_and_the_summary_says_why(tmp_path, capfd, monkeypatch):
    written = keep_study.unpack(TENTH, project := tmp_path / "moved")
    set_date(written["at_ms"] + 86_400_000, tmp_path, monkeypatch)

    assert len(keep_study.run(project, 3)[1]) == 6
    summary = capfd.readouterr().err.splitlines()[-1]
    assert summary.startswith("penstock: by_version: 0 reused, 3 to run (an earlier release of Penstock has recorded")
    assert 'reuse="30d"' in summary
    assert keep_study.run(project, 3)[1] == []


@pytest.mark.long
def test_a_kept_study_whose_records_have_a_version_needs_no_age(tmp_path, monkeypatch):
    written = keep_study.unpack(NEXT, project := tmp_path / "moved")
    set_date(written["at_ms"] + 365 * 86_400_000, tmp_path, monkeypatch)
    again = [] if written["python"] == sys.implementation.cache_tag else ["by_code 0", "by_code 1", "by_code 2"]
    # The study was written with this time zone and encoding.
    assert keep_study.run(project, 4, TZ="UTC", PYTHONUTF8="1") == (HEIGHTS, again + NEW_CALLS)


@pytest.mark.long
def test_a_killed_run_of_0_10_0_continues_once_without_an_age(tmp_path):
    def run(**variables):
        options = {"cwd": tmp_path, "env": os.environ | variables, "capture_output": True, "text": True}
        return subprocess.run([sys.executable, "killed.py"], timeout=120, **options)

    (tmp_path / "killed.py").write_text(KILLED)
    killed = run(PYTHONPATH=str(unpack_release(tmp_path / "old", TENTH).path), KILL="1")
    assert killed.returncode == -signal.SIGKILL, killed.stderr

    continued = run()
    assert (continued.stdout, "continues the interrupted run" in continued.stderr) == (killed.stdout, True)
    assert "0 reused, 3 to run (an earlier release" in run().stderr


@pytest.mark.long
def test_the_calls_of_0_4_0_run_once_more_and_its_results_stay_readable(tmp_path, monkeypatch):
    """That release recorded no files, libraries or settings, so its results may be outdated."""

    def read_heights(*options):
        command = [*PENSTOCK, "study", "results", str(project / "study"), "--json", *options]
        table = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout
        return sorted(json.loads(line)["result.height"] for line in table.splitlines())

    written = keep_study.unpack(FOURTH, project := tmp_path / "moved")
    set_date(written["at_ms"] + 86_400_000, tmp_path, monkeypatch)
    stored_heights = read_heights()
    assert stored_heights == sorted([0, 0.25, 1] * 2)

    assert len(keep_study.run(project, 3)[1]) == 6
    assert keep_study.run(project, 3)[1] == []
    assert read_heights() == stored_heights
    assert read_heights("--all") == sorted(stored_heights * 2)


@pytest.mark.long
@pytest.mark.parametrize("version", VERSIONS)
def test_only_new_calls_run_in_a_study_that_a_release_writes_with_this_python(version: str, tmp_path: Path) -> None:
    keep_study.write(unpack_release(tmp_path / "old", version), tmp_path / "project")
    keep_study.declare_age(tmp_path / "project")
    assert keep_study.run(tmp_path / "project", 4) == (HEIGHTS, NEW_CALLS)
