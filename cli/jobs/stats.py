"""The commands `penstock job stats` and `penstock job timeline`, which show where the time of a study went."""

import sys
import textwrap
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ...common.errors import InvalidArgument
from ...common.units import age_text, size_text
from ..common import output
from ..common.options import Options, ReadCommand
from .ids import id_argument

if TYPE_CHECKING:
    from collections.abc import Iterator

SLOWEST_COLUMNS = ("id", "status", "duration", "memory", "host", "call")
ERROR_COLUMNS = ("jobs", "error", "example", "call")
FUNCTION_COLUMNS = ("function", "jobs", "median", "longest", "total")
ADVICE_WIDTH = 100


@click.command(cls=ReadCommand)
@id_argument
@click.pass_obj
def stats(options: Options, id: str) -> None:
    """Show where the time of a range of jobs went.

    Prints the elapsed time, how busy the ranks were, percentiles of the jobs' duration and memory, the slowest jobs,
    the errors by kind, and advice on what to ask for next time. A job that was retried counts as its latest retry. With
    --json, all values are numbers. Up to 20,000 calls of an executor are also grouped by function.

    `elapsed` starts at the first submission. `ranks` covers the time from the first start to the last end, and counts
    all ranks of the pools that ran some of the jobs. A batch call that fails and is split counts as idle time, but the
    time before you retried a job does not.

    \b
    Example:
      penstock job stats study/0-1499
    """
    from ...client.stats import report  # Imported late to keep startup fast.
    from ...client.stats.summary import Summary
    from ...client.types.job_ids import parse_array_id

    queue, spans = parse_array_id(id)
    with options.connect_for_reading() as client:
        # A "study" is the summary of these jobs.
        study = client._run(Summary(queue, spans).read(spans))

    if options.json:
        output.print_json(report.fields_of(study))
        return

    output.print_item({"id": study.id, **report.headline(study)}, as_json=False)
    output.print_section("functions", report.functions_of(study), FUNCTION_COLUMNS)
    # The last argument names the columns that a narrow terminal may omit.
    output.print_section(
        "slowest", _format_rows(report.rows_of(study, study.slowest.jobs())), SLOWEST_COLUMNS, ["host"]
    )
    output.print_section("errors", report.errors_of(study), ERROR_COLUMNS, ())

    for sentence in report.advice_of(study):
        if sys.stdout.isatty():
            for line in ["", *textwrap.wrap(output.format_cell(sentence), ADVICE_WIDTH, break_on_hyphens=False)]:
                output.print_line(line)
        else:
            output.print_line(f"advice\t{output.format_cell(sentence)}")


def _format_rows(rows: list[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    for row in rows:
        yield row | {
            "duration": age_text(row["seconds"]),
            "memory": row["memory_bytes"] and size_text(row["memory_bytes"]),
        }


@click.command(cls=ReadCommand)
@id_argument
@click.option("--out", required=True, metavar="FILE", help="The HTML file to write, or - for stdout.")
@click.pass_obj
def timeline(options: Options, id: str, out: str) -> None:
    """Save the timeline of a range of jobs as HTML.

    The file has a row for each rank and a bar for each job, together with the output of `job stats`. It needs no server
    and no other file, so you can copy it to your laptop and open it there.

    \b
    Example:
      penstock job timeline study/0-1499 --out night.html
    """
    from ...client.stats.summary import Summary  # Imported late to keep startup fast.
    from ...client.stats.timeline import Timeline
    from ...client.types.job_ids import parse_array_id
    from ...web.study_html import study_file

    queue, spans = parse_array_id(id)
    chart = Timeline()
    with options.connect_for_reading() as client:
        # Reading the summary passes the jobs to the chart as well.
        study = client._run(Summary(queue, spans).read(spans, chart.add))
    page = study_file(study, chart.data(study)).encode(errors="replace")

    if out == "-":
        output.binary_stdout().write(page)
        return

    try:
        Path(out).write_bytes(page)
    except OSError as error:
        raise InvalidArgument(f"{out} cannot be written: {error.strerror}", "give a file such as night.html") from error

    if options.json:
        output.print_json({"id": study.id, "jobs": study.total, "file": out})
    else:
        output.print_note(f"wrote the timeline of {study.total:,} jobs to {out}")
