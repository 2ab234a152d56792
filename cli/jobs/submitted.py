"""Prints the ids of submitted jobs, also of those that were submitted before a refusal."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager

from ...peers.errors import InvalidArgument, PenstockError, QueueFull
from ..common import output
from ..common.once import go_on
from ..common.options import Options

LINE = "line"  # of stdin
NUMBER = "number"  # of --array


def ids_in(id: str) -> Iterator[str]:
    """The ids of all jobs for which this one stands; "": of none."""
    from ...client.types.job_ids import parse_array_id  # a slow import

    queue, spans = parse_array_id(id) if id else ("", [])
    return (f"{queue}/{offset}" for first, count in spans for offset in range(first, first + count))


def print_ids(ids: Iterable[str], options: Options) -> None:
    for id in ids:
        if options.json:
            output.print_json({"id": id})
        else:
            output.print_line(id)


@contextmanager
def stored_jobs(options: Options, once: str | None, numbers: Sequence[int] | None, where: str) -> Iterator[None]:
    """If submitting is refused on the way, print the ids of the jobs that are in, and say how to go on. `numbers`:
    which number of an array, or line of stdin, each of them had; `where`: what these are."""
    try:
        yield
    except PenstockError as error:
        if error.stored:
            print_ids(ids_in(error.stored_ids) if where == LINE else [error.stored_ids], options)
        if not isinstance(error, InvalidArgument):  # with another error, jobs after the refused ones may be in as well
            is_first = error.stored and isinstance(error, QueueFull)
            go_on(error, once, f"go on with {where} {numbers[error.stored]}" if numbers and is_first else "")
        raise
