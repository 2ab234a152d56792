"""make bench-ratio: its figures, and its errors."""

import random
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner
from ratio.__main__ import main, measure
from ratio.cases import CASES, DEFAULT, CannotMeasure, chosen
from ratio.figures import Pair, ratio_of
from ratio.revision import Revision, checked_out


def test_a_steady_drift_of_the_machine_cancels() -> None:
    speeds = [100.0 * 0.9**place for place in range(4)]  # before, now, now, before, each slower than the one before it
    assert Pair((speeds[0], speeds[3]), (speeds[1], speeds[2])).ratio == pytest.approx(1.0)


def test_twice_as_fast_is_two() -> None:
    assert Pair((10.0, 10.0), (20.0, 20.0)).ratio == pytest.approx(2.0)


def test_the_ratio_of_all_rounds_is_their_median() -> None:
    assert ratio_of([1.0, 9.0, 0.9, 1.1, 1.02]).median == 1.02


def test_six_rounds_have_an_interval_from_the_lowest_to_the_highest() -> None:
    ratio = ratio_of([0.9, 1.3, 1.0, 1.1, 1.2, 0.8])
    assert (ratio.low, ratio.high) == (0.8, 1.3)
    assert ratio.confidence == pytest.approx(1 - 2 / 2**6)


def test_five_rounds_have_a_lower_confidence() -> None:
    assert ratio_of([0.9, 1.0, 1.1, 1.2, 1.3]).confidence == pytest.approx(1 - 2 / 2**5)


def test_with_nine_rounds_one_outlier_on_each_side_does_not_count() -> None:
    ratio = ratio_of([0.1, 0.91, 0.92, 0.93, 0.94, 0.95, 0.96, 0.97, 50.0])
    assert (ratio.low, ratio.high) == (0.91, 0.97)
    assert ratio.confidence == pytest.approx(1 - 2 * (1 + 9) / 2**9)


def test_one_round_has_no_confidence() -> None:
    assert ratio_of([1.5]) == (1.5, 1.5, 1.5, 0.0)


def test_no_rounds_have_no_ratio() -> None:
    with pytest.raises(ValueError, match="no rounds"):
        ratio_of([])


class Noisy:
    """A revision whose single measurements vary by 10%, as on a shared machine."""

    name = "a noisy revision"

    def __init__(self, speed, seed, noise=0.1):
        self.speed, self.random, self.noise = speed, random.Random(f"{speed} {seed}"), noise

    def bench(self, name, case):
        return {"rate": self.speed * self.random.lognormvariate(0, self.noise)}


def judge(speed, seed, rounds=6, noise=0.1):
    row = measure("publish", Noisy(1000, -seed - 1, noise), Noisy(speed, seed, noise), rounds, 20, 0.95)
    return row["verdict"], len(row["ratios"])


def test_equal_revisions_do_not_fail_by_chance():
    verdicts = [judge(1000, seed, rounds) for seed in range(50) for rounds in (1, 6)]
    assert {verdict for verdict, _ in verdicts} == {"yes", "undecided"}
    assert {rounds for verdict, rounds in verdicts if verdict == "undecided"} == {20}


def test_a_loss_of_15_percent_nearly_always_fails_and_never_passes():
    verdicts = [judge(850, seed)[0] for seed in range(100)]
    assert verdicts.count("NO") >= 90
    assert "yes" not in verdicts


def test_a_clear_case_gets_no_further_rounds():
    assert judge(1000, 0, noise=0) == ("yes", 6)
    assert judge(850, 0, noise=0) == ("NO", 6)
    assert judge(850, 0, rounds=2, noise=0) == ("NO", 6)


@pytest.mark.parametrize(("speed", "verdict", "status"), [(1300, "yes", 0), (950, "undecided", 0), (850, "NO", 1)])
def test_the_command_prints_the_verdict_and_fails_only_for_a_proven_loss(speed, verdict, status, monkeypatch):
    monkeypatch.setattr("ratio.__main__._prepared", lambda revision, _: Noisy(1000 if revision else speed, 0))
    result = CliRunner().invoke(main, ["HEAD", "--cases", "publish"])
    assert (result.stdout.split()[-1], result.exit_code) == (verdict, status)


def test_of_a_time_less_is_faster() -> None:
    assert CASES["latency"].speed({"p50_ms": 0.5}) == 2.0
    assert CASES["publish"].speed({"rate": 400_000}) == 400_000


def test_cases_come_in_the_order_they_are_named_in_and_once() -> None:
    assert chosen(" senders, publish,senders") == ["senders", "publish"]
    assert chosen("") == list(DEFAULT)


def test_the_error_for_an_unknown_case_lists_the_cases() -> None:
    with pytest.raises(CannotMeasure, match="no case 'speed'; cases are publish, "):
        chosen("publish,speed")


@pytest.fixture
def repository(tmp_path: Path) -> Path:
    """Two commits of one file."""
    where = tmp_path / "repository"
    where.mkdir()
    _git(where, "init", "--quiet", "--initial-branch=main")
    for text in ("old", "new"):
        (where / "file").write_text(text)
        _git(where, "add", "file")
        _git(where, "-c", "user.name=a", "-c", "user.email=a@b", "commit", "--quiet", "-m", f"It is {text}")
    return where


def _git(where: Path, *arguments: str) -> None:
    subprocess.run(["git", *arguments], cwd=where, check=True)


def test_a_revision_is_checked_out_beside_the_present_files(repository: Path, tmp_path: Path) -> None:
    name, code = checked_out(repository, "HEAD~1", tmp_path / "before")
    assert name.endswith(" It is old")
    assert (code / "file").read_text() == "old"
    assert (repository / "file").read_text() == "new"


def test_the_error_for_a_missing_revision_says_how_to_get_it(repository: Path, tmp_path: Path) -> None:
    with pytest.raises(CannotMeasure, match=r"no revision 'v9'; try: git fetch --all"):
        checked_out(repository, "v9", tmp_path / "before")


def test_an_option_of_git_is_no_revision(repository: Path, tmp_path: Path) -> None:
    with pytest.raises(CannotMeasure, match="no revision '--all'"):
        checked_out(repository, "--all", tmp_path / "before")


def test_the_error_for_a_shallow_clone_says_how_to_get_its_history(repository: Path, tmp_path: Path) -> None:
    _git(tmp_path, "clone", "--quiet", "--depth=1", f"file://{repository}", "shallow")
    with pytest.raises(CannotMeasure, match="try: git fetch --unshallow"):
        checked_out(tmp_path / "shallow", "HEAD~1", tmp_path / "before")


def test_a_copy_without_history_is_refused(tmp_path: Path) -> None:
    (tmp_path / "copy").mkdir()
    with pytest.raises(CannotMeasure, match="is no git repository"):
        checked_out(tmp_path / "copy", "HEAD", tmp_path / "before")


def test_a_revision_that_cannot_be_imported_is_refused_before_anything_is_measured(
    repository: Path, tmp_path: Path
) -> None:
    with pytest.raises(CannotMeasure, match=r"It is old cannot be run: ModuleNotFoundError.*install what it needs"):
        Revision(*checked_out(repository, "HEAD~1", tmp_path / "before"), tmp_path / "before")


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (["HEAD", "--cases", "speed"], "there is no case 'speed'"),
        (["no-such-revision"], "no revision 'no-such-revision'"),
        (["HEAD", "--rounds", "0"], "0 is not in the range x>=1"),
        ([], "Missing argument 'AGAINST'"),
    ],
)
def test_wrong_arguments_are_usage_errors_and_leave_nothing(
    arguments: list[str], error: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    result = CliRunner().invoke(main, arguments)
    assert result.exit_code == 2
    assert error in result.output
    assert list(tmp_path.iterdir()) == []
