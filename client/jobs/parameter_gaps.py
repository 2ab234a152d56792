"""Reports the parameters of an executor's calls that have no cell in a table."""

from collections import Counter, defaultdict

from ..types.job_search import JobRow
from .result_cells import name_columns


class ParameterGaps:
    """The gaps in the parameter columns of one table."""

    def __init__(self) -> None:
        self._described_count = 0  # The number of rows with a parameter that only the column `job.call` shows.
        # For each function, this counts the rows by the parameters for which they have a cell.
        self._rows: defaultdict[str, Counter[frozenset[str]]] = defaultdict(Counter)

    def add(self, job: JobRow, is_described: bool) -> None:
        """Count the next row. `is_described` means that the row needs the column `job.call`."""
        self._described_count += is_described
        if job.call:
            names = frozenset(job.parameters or ()).difference(getattr(job.parameters, "further", ()))
            self._rows[job.call.partition("(")[0]][names] += 1

    @property
    def notes(self) -> list[str]:
        """A note for each kind of gap that the rows have so far."""
        notes = []
        row_count = 0
        missing_names = set[str]()
        # Find the rows that lack a parameter which another call of the same function has.
        for counts in self._rows.values():
            # The keys of `counts` are the sets of parameters that rows have, and its values are numbers of rows.
            all_names = set[str]().union(*counts)
            row_count += sum(count for names, count in counts.items() if names != all_names)
            missing_names |= all_names - all_names.intersection(*counts)

        if row_count:
            notes.append(
                f"there is no cell for {name_columns(missing_names)} in {row_count:,} of the rows, although other "
                "calls of the same function have one. Default values get no cell, so pass such a parameter in every "
                "call"
            )
        if self._described_count:
            notes.append(
                f"in {self._described_count:,} of the rows, a parameter is not a number or a short string, and "
                "job.call may "
                "abbreviate it. If a value that you need has no column, pass it as an argument of its own, or "
                "return it: {'rate': rate, 'loss': loss}"
            )
        return notes
