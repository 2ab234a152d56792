"""Numbers the equal calls of an executor, so that each is a sample of its own, and a later run can reuse them all.

Equal calls are separate if they belong to one `map`, or if the result of an earlier one has not been read. Otherwise
the numbers start again, and the call takes the stored result.
"""

from threading import get_ident

from ...client.reuse.reports import log_or_print
from ...client.reuse.stored import job_id
from ...sources.modules import script
from ..futures.call import Unread

_script_call_hashes: set[int] = set()  # the hashes of the calls of all executors of this script


class Samples:
    """The series of equal calls of one executor."""

    def __init__(self) -> None:
        self._series: dict[str, Unread] = {}
        self._has_reported = False
        # A notebook cell that runs again creates a new executor, and is meant to reuse its results.
        self._seen = _script_call_hashes if script() is not None else set[int]()

    def assign_sample_id(self, id: str, group: object) -> tuple[str, Unread]:
        """Return the job id for the next call with the fingerprint `id`, and the series of equal calls that it joins.

        The first call of a series keeps `id`, and each later call gets an id that includes its number. `group` is a
        weak reference to an object of the `map` to which the call belongs.
        """
        series = self._series.get(id)
        # Start a new series, unless the current one has unread results (`count`) or belongs to the same `map`.
        if series is None or not (series.count or series.group is group):
            series = self._series[id] = Unread(group, get_ident(), is_repeated=hash(id) in self._seen)
            self._seen.add(hash(id))

        series.group = group
        number = series.length
        series.count += 1
        series.length += 1  # the number of all its calls, whether read or not
        sample_id = job_id(id.encode(), b"sample %d" % number) if number else id
        return sample_id, series

    def report_repetition(self, name: str) -> None:
        """Tell the user once that a call has taken the result of an equal call of this program."""
        if not self._has_reported:
            self._has_reported = True
            log_or_print(
                f"{name} was called again with the same arguments, and gave the stored result. If it draws random "
                "numbers, pass a seed as an argument, or use reuse=False."
            )
