"""The result type of `Client.demand`."""

from collections.abc import Mapping
from typing import Any, NamedTuple


class KindDemand(NamedTuple):
    """The number of ready and leased jobs of one kind, meaning one task with the same needs and time limit.

    A need of 0 means that the jobs do not state it. A queue can have unfinished jobs of at most 240 kinds, or 180 from
    one user, so use round numbers for needs and time limits. Beyond 100 kinds, memory is rounded up.

    Attributes:
        queue: The name of the queue.
        task: The name of the task, or `None` if the jobs name no task.
        ranks: The MPI ranks that each job needs.
        cores: The cores that each rank of a job needs.
        gpus: The GPUs that each rank of a job needs.
        memory_bytes: The memory that each rank of a job needs.
        time_s: The time limit in seconds, or 0 if there is none. It is rounded up: to minutes up to 10 minutes, to 5
            minutes up to an hour, to 15 minutes up to 4 hours, to hours up to a day, and then to days.
        ready: The number of jobs that could run now. It is 0 if the queue is paused.
        leased: The number of jobs that consumers hold.
        seconds_each: The recent average time from leasing a job to settling it, or `None` if it is not known yet.
        settled: How many jobs of this kind have been settled since the answering node started.
    """

    queue: str
    task: str | None
    ranks: int
    cores: int
    gpus: int
    memory_bytes: int
    time_s: float
    ready: int
    leased: int
    seconds_each: float | None
    settled: int = 0

    @classmethod
    def from_body(cls, body: Mapping[str, Any]) -> KindDemand:
        """Build an instance from one item of the list "kinds" in the broker's reply. For internal use."""
        copied_fields = {name: body[name] for name in cls._fields if name in body}
        mean_ms = body["mean_ms"]
        return cls(
            **copied_fields, time_s=body["time_ms"] / 1000, seconds_each=None if mean_ms is None else mean_ms / 1000
        )
