"""Keeps what a table needs of a study's jobs: their states, their functions and their parameters."""

from collections.abc import Iterable
from functools import cache, partial
from typing import NamedTuple

from ...client.connection.connection import Connection
from ...client.jobs.commands import COMMANDS_QUEUE
from ...client.jobs.job_pages import JobFields, iterate_jobs, iterate_selected_jobs
from ...client.types.calls import SCALARS, unpack_called
from ...client.types.job_details import value_of
from ...protocol.headers import CALL, COMMAND, PICKLED
from ...protocol.job_status import UNFINISHED, JobStatus
from .cells import Cells, list_arguments, list_parameters
from .parameters import ANCESTORS_MAX


class _Job(NamedTuple):
    """One job. `arguments` are described as in `client/types/calls.py`."""

    function: str
    arguments: Cells
    has_all_arguments: bool
    is_pickled: bool
    code: str | None


class StudyJobs:
    """The jobs of one queue that have been fetched so far. A study may have millions, so each is kept small."""

    def __init__(self, connection: Connection, queue: str, is_running: bool) -> None:
        self._connection = connection
        self._queue = queue
        self._is_running = is_running
        self._states: dict[int, JobFields] = {}
        self._jobs: dict[int, _Job] = {}
        self._share_state = cache(self._make_state)
        self._names: dict[str, str] = {}  # Many jobs share one string for each name.

    def fetch_states(self, offsets: Iterable[int]) -> None:
        """Fetch only the states of the jobs with these offsets."""
        for fields in iterate_selected_jobs(self._connection, self._queue, offsets, has_bodies=False):
            self._states[fields["offset"]] = self._share_state(fields["status"], fields.get("reason"))

    def fetch_all(self) -> None:
        for fields in iterate_jobs(self._connection, self._queue, has_bodies=True):
            self._add(fields)

    def list_offsets(self) -> list[int]:
        """Return the offsets of the jobs that `fetch_all` has found, in ascending order."""
        return sorted(self._jobs)

    def list_succeeded(self) -> set[int]:
        return {offset for offset, state in self._states.items() if state["status"] == JobStatus.DONE}

    def get_state(self, offset: int) -> JobFields:
        """Return a job's status and reason, or an empty dictionary if the study no longer has the job."""
        return self._states.get(offset, {})

    def get_function(self, offset: int) -> str:
        return self._jobs[offset].function

    def get_code(self, offset: int) -> str | None:
        return self._jobs[offset].code if offset in self._jobs else None

    def has_pickled_result(self, offset: int) -> bool:
        return self._jobs[offset].is_pickled

    def lacks_parameters(self, offset: int) -> bool:
        return not self._jobs[offset].has_all_arguments

    def list_parameters(self, offset: int, generation: int = 0) -> Cells:
        """Return the parameters that are stored in a job, fetching the job if necessary.

        A future is represented by its own job's parameters, and `generation` counts how many futures were followed. The
        result is empty if there were too many, or if the job no longer exists.
        """
        if generation > ANCESTORS_MAX:
            return {}
        if offset not in self._jobs:
            for fields in iterate_selected_jobs(self._connection, self._queue, [offset], has_bodies=True):
                self._add(fields)
        if offset not in self._jobs:
            return {}

        arguments = self._jobs[offset].arguments
        if SCALARS.issuperset(map(type, arguments.values())):
            return dict(arguments)
        return list_parameters(arguments, partial(self.list_parameters, generation=generation + 1))

    def _add(self, fields: JobFields) -> None:
        self._states[fields["offset"]] = self._share_state(fields["status"], fields.get("reason"))
        self._jobs[fields["offset"]] = self._summarize(fields)

    def _summarize(self, fields: JobFields) -> _Job:
        """Return what a table needs of a job: its function, its arguments, and whether its result is pickled."""
        task = fields.get("task") or ""
        if task == COMMAND:
            return _Job(COMMANDS_QUEUE, list_arguments(fields), has_all_arguments=True, is_pickled=False, code=None)

        function = ""
        arguments: Cells = {}
        has_all_arguments = False
        # The field `called` describes an executor's call. Jobs from early releases lack it.
        if fields.get("called"):
            function, arguments, has_all_arguments = unpack_called(*fields["called"])
            # `setdefault` returns the first equal string, so that all jobs share it.
            function = self._names.setdefault(function, function)
            arguments = {self._names.setdefault(name, name): value for name, value in arguments.items()}

        body = value_of(fields.get("body"))
        if isinstance(body, dict):
            is_pickled = body.get("pickled_results")
        else:  # Without the body, the task's name shows whether the call was pickled.
            is_pickled = task.startswith((CALL, PICKLED))
        return _Job(function, arguments, has_all_arguments, bool(is_pickled), fields.get("code"))

    def _make_state(self, status: str, reason: str | None) -> JobFields:
        if status in UNFINISHED and not self._is_running:  # Nothing will run this job, and the next run cancels it.
            return {"status": JobStatus.CANCELLED, "reason": "the run ended first"}
        return {"status": status, "reason": reason}
