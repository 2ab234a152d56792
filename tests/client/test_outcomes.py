"""The errors of jobs that did not end as done."""

import pickle
import traceback

import pytest

from penstock.client.jobs.outcomes import JobOutcome
from penstock.client.types.job_errors import make_job_error, pack_error, reason_of, rebuild_exception
from penstock.common.errors import JobFailed


def test_an_uncaught_job_failure_shows_where_the_job_failed() -> None:
    error = make_job_error(
        "work/7", pack_error({"type": "KeyError", "message": "'x'", "traceback": "in line 9 of it"}), ""
    )
    shown = "".join(traceback.format_exception(error))
    assert "job work/7 failed: KeyError: 'x'\n    in line 9 of it" in shown
    again = pickle.loads(pickle.dumps(error))
    assert (type(again), again.__notes__) == (JobFailed, ["    in line 9 of it"])
    assert str(error) == "job work/7 failed: KeyError: 'x'"


def unicode_error(size: int) -> Exception:
    try:
        return AssertionError((b"a" * size + b"\xe9").decode())
    except UnicodeDecodeError as error:
        return error


@pytest.mark.parametrize(
    "error",
    [
        KeyError("x"),
        OSError(2, "No such file", "/a"),
        ValueError("a" * 100_000),
        KeyError(("a", "b" * 100_000)),
        unicode_error(10),
        unicode_error(3_000),
        unicode_error(10_000_000),
    ],
    ids=lambda error: f"{type(error).__name__} of {len(str(error.args))}",
)
def test_an_exception_of_python_stays_what_it_is_however_long_its_text_is(error: Exception) -> None:
    data = pack_error(error)
    assert len(data) < 1 << 16
    again = rebuild_exception(data)
    assert type(again) is type(error)
    if len(str(error.args)) < 10_000:
        assert again.args == error.args
    if isinstance(error, UnicodeDecodeError):
        assert "can't decode byte 0xe9" in str(again)
        assert str(error.start) in str(again)


def test_a_name_that_is_not_a_text_can_be_printed() -> None:
    fault = FileNotFoundError("no file '/a/\udcff'")
    assert "no file '/a/\\udcff'" in str(make_job_error("work/7", pack_error(fault), ""))
    assert reason_of(fault) == "FileNotFoundError: no file '/a/\\udcff'"


def test_the_error_of_a_cancelled_job_has_its_reason_once() -> None:
    errors = [
        JobOutcome("work", 7, "cancelled", b"", why).error for why in ("it was cancelled", "its parent failed", None)
    ]
    assert [str(error) for error in errors] == [
        "job work/7 was cancelled",
        "job work/7 was cancelled (its parent failed)",
        "job work/7 was cancelled",
    ]
