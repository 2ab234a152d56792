"""The error of a job whose function has returned a value that cannot be stored."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from ...client.types.job_errors import words_of
from ...common.errors import InvalidArgument

DID_RUN: Final = "the function did run, so the job is not retried"
PICKLE_HINT: Final = "; with Executor(pickled_results=True), a call may return any object"


class ResultError(TypeError):
    """A task returned a value that cannot be stored. The job is not retried, because that would repeat its effects."""


def unsendable(error: BaseException, hint: str = "") -> ResultError:
    """Return the error for a result whose conversion or serialization has raised `error`."""
    words = words_of(error) if isinstance(error, InvalidArgument) else f"{type(error).__name__}: {words_of(error)}"
    return ResultError(f"{DID_RUN}, but the result cannot be sent: {words}{hint}")


def result_error_in(error: BaseException | None) -> ResultError | None:
    """Return the `ResultError` that led to `error`, if any. A hook may have replaced it with another exception."""
    seen = set()
    while error is not None and id(error) not in seen:
        if isinstance(error, ResultError):
            return error
        seen.add(id(error))
        error = error.__context__
    return None


def check_batch(task: str, answers: object, count: int) -> Sequence[Any]:
    """Return what a batch task has returned for `count` jobs. Raises ResultError unless it has one result per job."""
    if not isinstance(answers, list | tuple) or len(answers) != count:
        got = f"{len(answers)} results" if isinstance(answers, list | tuple) else f"a {type(answers).__name__}"
        raise ResultError(
            f"{DID_RUN}, but batch task {task!r} returned {got} for {count} jobs: "
            "return a list as long as its input, such as list(results)"
        )
    return answers
