"""The error of a job whose function has returned a value that cannot be stored."""

from collections.abc import Sequence
from typing import Any, Final

from ...client.types.job_errors import safe_str
from ...common.errors import InvalidArgument
from ...common.library_values import get_loaded_class

DID_RUN: Final = "the function did run, so the job is not retried"
PICKLE_HINT: Final = "; with Executor(pickled_results=True), a call may return any object"
# How to get the rows of a value that has this method. `list` is no general advice: it gives a table's column names.
_CONVERSIONS: Final = (
    ("detach", "results.detach().cpu().numpy()"),
    ("iterrows", 'results.to_dict("records")'),
    ("to_dicts", "results.to_dicts()"),
    ("to_list", "results.to_list()"),
    ("__next__", "list(results)"),
)


class ResultError(TypeError):
    """A task returned a value that cannot be stored. The job is not retried, because that would repeat its effects."""


def unsendable(error: BaseException, hint: str = "") -> ResultError:
    """Return the error for a result whose conversion or serialization has raised `error`."""
    reason = safe_str(error) if isinstance(error, InvalidArgument) else f"{type(error).__name__}: {safe_str(error)}"
    return ResultError(f"{DID_RUN}, but the result cannot be sent: {reason}{hint}")


def result_error_in(error: BaseException | None) -> ResultError | None:
    """Return the `ResultError` that led to `error`, if any. A hook may have replaced it with another exception."""
    seen = set()
    while error is not None and id(error) not in seen:
        if isinstance(error, ResultError):
            return error
        seen.add(id(error))
        error = error.__context__
    return None


def check_batch(task: str, results: object, count: int) -> Sequence[Any]:
    """Return what a batch task has returned for `count` jobs. Raises ResultError unless it has one result per job."""
    array_class = get_loaded_class("numpy", "ndarray")
    if isinstance(results, array_class) and results.ndim:
        if len(results) == count:
            # The array only stands in for a list, so its numbers and strings become Python's own.
            if type(results) is array_class and results.ndim == 1 and results.dtype.kind in "biufcSU":
                return list[Any](results.tolist())
            # The dtype kinds "V", "M" and "m" are records, dates and durations.
            # These have no plain form as NumPy scalars, so they stay arrays.
            if results.dtype.kind in "VMm":
                return [results[row, ...] for row in range(count)]
            return [*results]
        description = f"an array of shape {results.shape}"
    elif isinstance(results, list | tuple):
        if len(results) == count:
            return results
        description = f"{len(results)} results"
    else:
        description = f"a {type(results).__name__}"

    # The value has the wrong type or length. Suggest a conversion if one suits its type.
    example = next((f", such as {code}" for method, code in _CONVERSIONS if hasattr(type(results), method)), "")
    raise ResultError(
        f"{DID_RUN}, but batch task {task!r} returned {description} for {count} jobs: "
        f"return a list or a NumPy array with one row for each job{example}"
    )


class InitializerFailed(Exception):
    """The initializer of an executor has raised an exception."""
