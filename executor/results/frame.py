"""`penstock.results`, which returns the table of a study or a schedule as a data frame."""

import os
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

from ...client.client import Client
from ...client.factory import connect
from ...client.jobs.frames import import_library, to_pandas
from ...common.errors import InvalidArgument, shown
from ...common.warnings import warn
from .table import ResultTable


def results(
    directory: str | os.PathLike[str] | None = None,
    *,
    function: str | Callable[..., Any] | None = None,
    all: bool = False,
    schedule: str | None = None,
    client: Client | None = None,
) -> Any:
    """Return the parameters and results of a study or a schedule as a pandas `DataFrame`.

    A study has a row for each call of its latest run, whether that call was computed or reused. The study may be
    running, and is not changed. A warning names the source files and inputs that have changed since the run. A schedule
    has a row for each due time.

    The parameters come first. A result is in the column `result`, or in a column such as `result.loss` for each item of
    a dictionary, tuple or dataclass. The last columns are `status`, `error` and `job`. Results are whole, but an
    argument that is an array or a long list is only described, as in `float64[400000]`.

    **This function unpickles the results of a study, so open only studies that you trust.**

    Args:
        directory: The directory of `Executor.local`, `Executor.cluster` or `penstock job run --resume`.
        function: A function or its name. Only its calls get a row, from the latest run that has called it.
        all: Add the results of earlier runs, and the columns `current` and `code`.
        schedule: The name of a schedule, in place of `directory`.
        client: The client that reads the `schedule`. By default, `connect()` creates one.

    Raises:
        NotFound: There is no such study, function or schedule.
        InvalidArgument: pandas is not installed, or the arguments do not fit together.
    """
    import_library("pandas", "pandas")
    if schedule is not None:
        if directory is not None or function is not None or all:
            hint = 'write results(schedule="daily"), or results("study")'
            raise InvalidArgument("a schedule is given together with directory, function or all", hint)
        return _read_schedule(schedule, client)

    if not isinstance(directory, str | os.PathLike):
        hint = 'write results("study") or results(schedule="daily"); an array of jobs has jobs.latest().to_pandas()'
        raise InvalidArgument(f"directory is {shown(directory)}", hint)
    if client is not None:
        raise InvalidArgument("a client is given for a study", 'a study needs no broker, so write results("study")')
    return _read_study(directory, function, all)


def _read_study(directory: str | os.PathLike[str], function: Any, has_earlier_results: bool) -> Any:
    from .study import Selection, read_study  # It imports the broker, which a schedule does not need.

    name = function
    if function is not None and not isinstance(function, str):
        name = getattr(function, "__name__", None)
    if function is not None and not name:
        raise InvalidArgument(f"function is {shown(function)}", 'give its name, as in function="simulate"')
    return read_study(directory, Selection(name, has_earlier_results), _make_frame)


def _read_schedule(name: str, client: Client | None) -> Any:
    from .schedule import read_schedule

    with connect() if client is None else nullcontext(client) as active_client:
        return _make_frame(read_schedule(active_client, name))


def _make_frame(table: ResultTable) -> Any:
    columns, rows = table.read_all()
    for warning in table.warnings:
        warn(warning)
    if not rows:
        return import_library("pandas", "pandas").DataFrame(columns=columns)
    return to_pandas(rows)[columns]
