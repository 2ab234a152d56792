"""Saves the table of an array: `penstock job result --csv`."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING

from ...peers.errors import InvalidArgument
from ...peers.texts.spreadsheet import Spreadsheet
from ..common import output
from ..common.exit_codes import OK

if TYPE_CHECKING:
    from ...client import Client, JobArray

STDOUT = "-"


def save_table(client: Client, jobs: JobArray, place: str) -> int:
    """Write the table to this file. Nothing is written before all rows are there. Raises InvalidArgument."""
    from ...client.jobs.job_table import columns_of  # a slow import

    path = Path(place).absolute()
    if place != STDOUT and (path.is_dir() or not path.parent.is_dir()):  # now, and not when all has been read
        why = "is a folder" if path.is_dir() else f"cannot be written: there is no folder {path.parent}"
        raise InvalidArgument(f"{place} {why}", "name a file, such as study.csv")
    table, count = jobs._table(), 0
    with Spreadsheet() as sheet:
        while not table.over:
            for row in client._run(table.more()):
                sheet.add(dict(columns_of(output.jsonable(row))))
                count += 1
        if place == STDOUT:
            sys.stdout.writelines(sheet.lines())
            return OK
        try:
            # The rows have the line ends that spreadsheets expect. File names may be no valid UTF-8.
            with path.open("w", encoding="utf-8", errors="backslashreplace", newline="") as file:
                file.writelines(sheet.lines())
        except OSError as fault:
            raise InvalidArgument(f"{place} cannot be written: {fault.strerror}", "name another file") from fault
    output.note(f"{place} has a row for each of {count:,} jobs")
    return OK
