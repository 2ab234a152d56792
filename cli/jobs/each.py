"""Applies a command to several job ids, and continues after an id that is refused."""

from collections.abc import Callable, Sequence
from typing import Any

import click

from ...common.errors import InvalidArgument, NotFound
from ..common import output
from ..common.exit_codes import OK, exit_code, print_error
from ..common.options import Options
from ..common.similar_names import add_name_suggestion


def for_each(options: Options, ids: Sequence[str], action: Callable[[str], dict[str, Any]]) -> int:
    """Call `action` for each id and print the returned rows. Return the exit code of the first error, or OK.

    InvalidArgument and NotFound are printed, and the remaining ids are still processed.
    """
    first_error_code = OK
    rows: list[dict[str, Any]] = []
    try:
        for id in ids:
            try:
                rows.append(action(id))
            except (InvalidArgument, NotFound) as caught:
                if isinstance(caught, NotFound):
                    error: InvalidArgument | NotFound = add_name_suggestion(caught, click.get_current_context())
                else:
                    error = caught
                print_error(error, options.json)
                first_error_code = first_error_code or exit_code(error)
    finally:  # Print what was done even if the loop is interrupted.
        columns = tuple(dict.fromkeys(name for row in rows for name in row))
        output.print_rows(rows, columns, options.json)
    return first_error_code
