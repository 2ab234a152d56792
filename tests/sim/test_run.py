"""The seeds that `make sim` chooses, and its report on the features."""

import subprocess
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from sim.features import FEATURES
from sim.run import COUNTED, EXTRA_SEEDS, choose_first_seed, close_gaps, report_features
from sim.tally import Tally


@pytest.mark.slow
def test_each_commit_begins_at_seeds_of_its_own(tmp_path: Path) -> None:
    def git(*args: str) -> str:
        who = ("-c", "user.name=test", "-c", "user.email=test@localhost", "-c", "commit.gpgsign=false")
        return subprocess.run(["git", *who, *args], cwd=tmp_path, check=True, capture_output=True, text=True).stdout

    git("init", "--quiet")
    found = []
    for text in ("one", "two"):
        git("commit", "--quiet", "--allow-empty", "-m", text)
        commit = git("rev-parse", "HEAD")[:7]
        found.append(choose_first_seed(tmp_path))
        assert found[-1] == (int(commit, 16), f"made of the id of commit {commit}")
    assert found[0] != found[1]


def test_outside_a_checkout_it_begins_at_the_time_and_says_so(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("GIT_CEILING_DIRECTORIES", str(tmp_path.parent))
    before = int(time.time())
    first_seed, reason = choose_first_seed(tmp_path)
    assert before <= first_seed <= time.time()
    assert reason == "the time: this is no git checkout with a commit"


def test_without_git_it_begins_at_the_time_and_says_so(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert choose_first_seed()[1] == "the time: there is no git to ask for the commit"


def test_no_two_features_create_the_same_queue() -> None:
    names = [args["name"] for feature in FEATURES for op, args in feature.founds if op == "create"]
    assert sorted(names) == sorted(set(names))


def test_a_long_run_fails_if_a_feature_or_one_of_its_requests_never_succeeded(capsys):
    tally = Tally()
    for feature in COUNTED:
        tally.count(feature, "append", feature != "tenants")
    for _ in range(100):
        tally.count("seeks", "group_seek to latest", False)
    assert report_features(tally, 99)
    assert "  seeks: append 1/1, group_seek to latest 0/100\n" in capsys.readouterr().out
    assert not report_features(tally, 100)
    assert capsys.readouterr().out.endswith(": tenants, group_seek to latest in seeks\n")
    tally.count("tenants", "append", True)
    tally.count("seeks", "group_seek to latest", True)
    assert report_features(tally, 100)


def make_tally_without(missing_feature):
    tally = Tally()
    for feature in COUNTED:
        tally.count(feature, "append", feature != missing_feature)
    return tally


@pytest.mark.long
@pytest.mark.slow
def test_a_feature_that_was_unlucky_gets_further_seeds():
    tally = make_tally_without("tenants")
    assert not report_features(tally, 100)
    assert close_gaps(tally, 6) == []
    assert report_features(tally, 100)


def test_a_feature_that_cannot_succeed_still_fails_the_run(monkeypatch):
    played = []

    def play_in_vain(seed, feature):
        played.append(feature)
        return SimpleNamespace(fault=None, tally=Tally())

    monkeypatch.setattr("sim.run.run", play_in_vain)
    tally = make_tally_without("tenants")
    assert close_gaps(tally, 0) == []
    assert played == ["tenants"] * EXTRA_SEEDS
    assert not report_features(tally, 100)
