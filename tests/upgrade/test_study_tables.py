"""The table of results works for the studies of all releases. Those before 0.10.0 have no record of their runs."""

import pytest

import penstock

from . import keep, keep_study
from .old_release import RELEASES, TENTH, unpack_release

pytestmark = pytest.mark.slow
VERSIONS = [*filter(keep.has_studies, RELEASES)]
WITHOUT_RECORD = VERSIONS[: VERSIONS.index(TENTH)]
WITH_RECORD = VERSIONS[VERSIONS.index(TENTH) :]
NO_RECORD = "the latest run has left no record"


@pytest.mark.long_except("0.9.0")
@pytest.mark.parametrize("version", WITHOUT_RECORD)
def test_a_kept_study_gives_all_its_results_with_a_warning(version, tmp_path, caplog):
    keep_study.unpack(version, tmp_path / "moved")
    study = tmp_path / "moved/study"
    table = penstock.results(study)
    assert table["result.height"].dropna().tolist() == [0, 0.25, 1] * 2
    assert table["current"].isna().all()
    assert NO_RECORD in caplog.text

    if version in ("0.4.0", "0.5.0"):
        assert "Penstock 0.5.0 and older did not keep" in caplog.text
        with pytest.raises(penstock.InvalidArgument, match="without the names of their functions"):
            penstock.results(study, function="by_code")
    else:
        assert penstock.results(study, function="by_code")["speed"].tolist() == [0, 1, 2]


@pytest.mark.parametrize("version", WITH_RECORD)
def test_a_kept_study_with_a_record_gives_the_calls_of_its_latest_run(version, tmp_path, caplog):
    keep_study.unpack(version, tmp_path / "moved")
    table = penstock.results(tmp_path / "moved/study", all=True)
    latest_functions = table["function"][table["current"]].tolist()
    assert latest_functions == ["land"] * 3 + ["look_up"] * 3 + ["train"]
    assert table["result.distance"].dropna().tolist() == [0, 2, 4]
    assert table["result.height"].dropna().tolist() == [0, 0.25, 1] * 2
    assert NO_RECORD not in caplog.text


@pytest.mark.long
def test_a_run_of_a_release_without_records_outdates_the_record(tmp_path, caplog):
    def read_speeds():
        caplog.clear()
        return penstock.results(project / "study", function="by_code")["speed"].tolist()

    old = unpack_release(tmp_path / "old", "0.9.0")
    project = tmp_path / "project"
    keep_study.write(old, project)
    # 0.10.0 is the last release whose studies 0.9.0 can open.
    with_records = unpack_release(tmp_path / "later", "0.10.0")
    assert keep_study.run(project, 2, PYTHONPATH=str(with_records.path))[1] == []
    assert (read_speeds(), NO_RECORD in caplog.text) == ([0, 1], False)

    assert keep_study.run(project, 4, PYTHONPATH=str(old.path))[1] == ["by_code 3", "by_version 3"]
    assert (read_speeds(), NO_RECORD in caplog.text) == ([0, 1, 2, 3], True)
