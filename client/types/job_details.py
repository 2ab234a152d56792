"""The result types of `Job.describe`."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from ...common.errors import NotFound, ProtocolError
from ...protocol import values
from ...protocol.headers import COMMAND, select_user_headers
from ...protocol.job_needs import Needs
from ...protocol.job_status import JobStatus, status_in
from ...protocol.reuse import INPUTS, SAVED_TYPES
from ...protocol.runs import SHARED, Run
from .calls import parse_called
from .headers import trace_id
from .job_errors import HOST_KEY
from .job_ids import array_id
from .older_pickles import load_older_pickles

INDEX_VARIABLE = "PENSTOCK_JOB_INDEX"
MASK = "***"


@load_older_pickles
@dataclass(frozen=True, slots=True)
class JobStep:
    """One event in the history of a job.

    Attributes:
        at_ms: When the event happened, in milliseconds since 1970.
        what: `"submitted"`, `"leased"`, `"running"`, `"nacked"`, `"rejected"`, `"expired"` (the lease ran out),
            `"interrupted"`, or the job's final status.
        attempt: The number of the attempt.
        by: The submitter, or the client that held the lease.
        reason: An explanation, such as the error message.
    """

    at_ms: int
    what: str
    attempt: int | None = None
    by: str | None = None
    reason: str | None = None


@dataclass(frozen=True, slots=True)
class JobRun:
    """Where and when a pool ran one attempt of a job, and what the attempt used.

    CPU time and memory are `None` for a job that took less than 5 ms, for a running job, and if the job was cancelled
    or its pool was lost. Jobs under 5 ms are timed in groups, and each reports the group's mean duration.

    Memory includes the modules that the worker has imported, but for a command only the command's processes count.
    Child processes are sampled ten times a second, so a shorter peak can be missed. A command's times include some
    hundredths of a second for its start. Consumers other than pools report nothing, so their jobs last as long as their
    leases.

    Attributes:
        attempt: The number of the attempt.
        status: How the attempt ended: `"done"`, `"failed"`, `"lost"` (its pool disappeared), `"interrupted"`,
            `"returned"` (the job went back to its queue without a failure) or `"cancelled"`. It is `"running"` until
            then.
        pool: The name of the pool.
        host: The host on which the job ran. For a job on several hosts, this is the host of its first rank.
        ranks: The ranks of the pool that the job occupied.
        started_at: When the task was called, in seconds since 1970, by the pool's clock.
        ended_at: When the task returned, or `None` while it runs.
        seconds: How long the attempt took, or has taken so far.
        cpu_seconds: The CPU time of the job's processes, including their children.
        memory_bytes: The peak resident memory of the job's process and its children. For an MPI job, this is the peak
            of the largest rank.
        shared: Whether other jobs ran in the same process at the same time, as with batch and concurrent tasks. CPU
            time and memory are then measured for the whole process.
        over_memory: Whether the attempt used more memory than the job asked for.
    """

    attempt: int
    status: str
    pool: str
    host: str | None
    ranks: tuple[int, ...]
    started_at: float
    ended_at: float | None
    seconds: float
    cpu_seconds: float | None
    memory_bytes: int | None
    shared: bool
    over_memory: bool

    @classmethod
    def from_body(cls, body: Sequence[Any]) -> JobRun:
        """Build an instance from the broker's reply. For internal use."""
        attempt, owner, status, fields = body
        run = Run._make(fields)
        (pool, host) = pool_of(owner)
        return cls(
            attempt,
            status,
            pool,
            run.host or host,
            tuple(run.ranks),
            run.began_us / 1e6,  # started_at
            None if status == JobStatus.RUNNING else (run.began_us + run.took_us) / 1e6,  # ended_at
            run.took_us / 1e6,  # seconds
            None if run.cpu_us is None else run.cpu_us / 1e6,  # cpu_seconds
            run.memory_bytes,
            run.sharing == SHARED,  # shared
            0 < run.asked_bytes < (run.memory_bytes or 0),  # over_memory
        )


def host_of(owner: str | None) -> str | None:
    """Return the host from a default client name, which has the form "program on host:pid"."""
    host = (owner or "").rpartition(" on ")[2]
    return host.partition(":")[0] or None


def pool_of(owner: str) -> tuple[str, str | None]:
    """Return the name and the host of a pool or another consumer, given its client name."""
    name, separator, _ = owner.rpartition(" on ")
    return (name.removeprefix("pool "), host_of(owner)) if separator else (owner, None)


@load_older_pickles
@dataclass(frozen=True, slots=True)
class JobDetails:
    """Everything that the broker knows about a job. `Job.describe` returns it.

    Times are in milliseconds since 1970. A field is `None` or empty if it does not apply or is unknown. `key`,
    `headers`, `trace_id`, `needs`, `priority`, `tenant`, `own_id` and `arguments` come from the job's message, which
    is kept after the job has finished only if it is dead, or within the queue's `max_kept_arguments`.

    Attributes:
        id: The job's id, `QUEUE/OFFSET`.
        status: The status, as `Job.status` returns it.
        attempt: How many times the job has been delivered.
        failures: How many attempts have failed.
        reason: Why the job failed, expired or was cancelled.
        retried_as: The id of the new job, if this job was retried.
        submitter: The name of the client that submitted the job, or `"schedule NAME"`. A retry keeps the original
            submitter.
        user: The authenticated user who submitted the job. It is `None` if the broker had no users, or the user was
            removed.
        submitted_ms: When the job was submitted.
        leased_ms: When the latest lease was granted.
        started_ms: When the consumer reported that the job had started. Short jobs do not report it.
        ended_ms: When the job finished.
        due_ms: The time before which the job is not delivered.
        owner: The name of the client that got the latest lease.
        progress: The reported progress, from 0 to 1.
        text: The message that came with the progress.
        lines: The latest lines of the job's log.
        dropped: The number of older log lines that were discarded.
        saved: The names of the steps and values that the job has saved for its next attempt.
        error: The latest error, with the keys `type`, `message`, `traceback` and `rank`.
        parents: The ids of the jobs that this job waits for, or waited for.
        key: The ordering key.
        task: The name of the task.
        time_limit_ms: The job's time limit, in milliseconds.
        needs: The `ranks` that the job asks for, and the `cores`, `gpus` and `memory_bytes` for each rank.
        tenant: The customer or group that the job belongs to.
        own_id: The deduplication id that the submitter gave. Dead letters do not keep it.
        priority: The priority, from 0 to 9.
        headers: The submitter's headers.
        trace_id: The OpenTelemetry trace id, if the submitter traced the job.
        size: The size of the body, in bytes.
        arguments: The arguments. This is the raw body if it cannot be decoded, and `None` above 64 KiB.
        history: The events of the job's life.
        code: The version of the code that ran the job, once it has finished.
        runs: The latest attempts that pools have run, oldest first, as `JobRun` objects.
        dependents: The ids of up to 100 jobs or job arrays that are waiting for this job. For a dead job, those
            that were cancelled when it died.
        call: The function and the parameters of an executor's call, shortened, as in `anneal(temperature=273.1)`.
        parameters: The exact values of that call's simple parameters, such as numbers and short strings.
    """

    id: str
    status: str
    attempt: int
    failures: int
    reason: str | None = None
    retried_as: str | None = None
    submitter: str | None = None
    user: str | None = None
    submitted_ms: int | None = None
    leased_ms: int | None = None
    started_ms: int | None = None
    ended_ms: int | None = None
    due_ms: int | None = None
    owner: str | None = None
    progress: float | None = None
    text: str | None = None
    lines: tuple[str, ...] = ()
    dropped: int = 0
    saved: tuple[str, ...] = ()
    error: dict[str, Any] | None = None
    parents: tuple[str, ...] = ()
    key: str | None = None
    task: str | None = None
    time_limit_ms: int | None = None
    needs: dict[str, int] = field(default_factory=dict)
    own_id: str | None = None
    priority: int = 0
    headers: dict[str, Any] = field(default_factory=dict)
    trace_id: str | None = None
    size: int | None = None
    arguments: Any = None
    history: tuple[JobStep, ...] = ()
    code: str | None = None
    runs: tuple[JobRun, ...] = ()
    dependents: tuple[str, ...] = ()
    tenant: str | None = None
    call: str | None = None
    parameters: dict[str, Any] | None = None

    @classmethod
    def from_body(cls, queue: str, body: Mapping[str, Any]) -> JobDetails:
        """Build the details from the broker's reply. Raises `NotFound` if the job never existed."""
        id = f"{queue}/{body['offset']}"
        if body["status"] == JobStatus.UNKNOWN:
            raise NotFound(f"job {id} does not exist")
        # For these fields, the broker sends 0 or "" in place of None.
        optional_fields = (
            "submitter", "submitted_ms", "leased_ms", "started_ms", "ended_ms", "reason", "retried_as", "owner", "text",
        )  # fmt: skip
        return cls(
            id=id,
            status=status_in(body),
            attempt=body["attempt"],
            failures=body["failures"],
            **{name: body[name] or None for name in optional_fields},
            user=body["user"],
            due_ms=body["due_ms"],
            progress=body["progress"],
            lines=tuple(_decode_line(line) for line in body["lines"]),
            dropped=body["dropped"],
            # Hide the values that Penstock saves for itself.
            saved=tuple(name for name in body["saved"] if name not in (SAVED_TYPES, INPUTS)),
            error=_decode_error(body["error"]),
            parents=tuple(array_id(parent, [(first, count)]) for parent, first, count in body["parents"]),
            key=body["key"],
            task=body["task"],
            time_limit_ms=body["time_limit_ms"],
            needs=Needs(*(body["needs"] or ())).named(),
            own_id=body["own_id"],
            priority=body["priority"],
            tenant=body["tenant"],
            headers=select_user_headers(body["headers"]),
            code=body["code"] or None,
            trace_id=trace_id(body["headers"]),
            size=body["size"],
            arguments=value_of(body["body"]),
            history=tuple(JobStep(**step) for step in body["history"]),
            runs=tuple(map(JobRun.from_body, body["runs"])),
            dependents=tuple(array_id(name, [(first, count)]) for name, first, count in body["dependents"]),
            **parse_called(body)._asdict(),
        )


def _decode_line(line: str | bytes) -> str:
    return line.decode(errors="replace") if isinstance(line, bytes) else line


def value_of(data: bytes | None) -> Any:
    """Decode a body, or return it unchanged if it is not valid msgpack."""
    try:
        return None if data is None else values.unpack(data)
    except ProtocolError as error:
        # The body is valid, but decoding it needs a package that is not installed.
        if isinstance(error.__cause__, ImportError):
            from ...common.warnings import warn_once  # Imported late to keep startup fast.

            warn_once(f"a job's arguments are left as bytes, because {error.message}")
        return data


def mask_environment(task: str | None, arguments: Any) -> Any:
    """Return a job's arguments for display. In a job that runs a command, environment variable values are masked."""
    if task != COMMAND or not isinstance(arguments, dict):
        return arguments
    # Only the job's index stays visible. "env" and "inherited" are the two dictionaries of variables.
    masked_fields = {
        name: {variable: value if variable == INDEX_VARIABLE else MASK for variable, value in variables.items()}
        for name in ("env", "inherited")
        if isinstance(variables := arguments.get(name), dict)
    }
    return arguments | masked_fields


def _decode_error(data: bytes | None) -> dict[str, Any] | None:
    """Decode a stored error into a dictionary. Clients in other languages may have stored any value."""
    value = values.unpack(data) if data else None
    if isinstance(value, dict):
        value.pop("arguments", None)  # drop the exception's packed arguments, which only executors need
        value.pop(HOST_KEY, None)  # Programs may rely on the documented keys, and `runs` names the hosts.
    return value if isinstance(value, dict) or value is None else {"message": str(value)}
