"""The description of jobs that have not been sent. Every entry point gets it from `spec_for` or `job_for`."""

import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, NamedTuple, Protocol, cast

from ...common.errors import InvalidArgument, shown
from ...protocol import values
from ...protocol.headers import (
    CLASSES,
    COMMAND,
    DIGITS,
    FROM,
    FROM_PARENTS,
    FROM_PYTHON,
    FROM_TEXT,
    IN_BATCHES,
    NEEDS,
    ON_RANKS,
    SET_BY_CLIENTS,
    TASK,
    TIME_LIMIT,
    TYPED,
    pool_option,
)
from ...protocol.job_needs import NEED_OPTIONS, pack_needs
from ...protocol.markers import is_task
from ...protocol.message_options import PROPERTIES
from ...protocol.reuse import ANY_AGE_MS
from ..types.checks import check_list, is_frame
from ..types.guesses import list_options, refuse_option
from ..types.headers import Header, build_header, copy_nested, with_parent_ids
from ..types.message_options import SINGULAR_OPTIONS, JobOptions, pack_batch, parents_of
from .context import hooks, run_hooks
from .inputs import Handle, Inputs, Source, contains, with_references
from .support import ARRAY, CALL, JOB, OUTBOX, REFUSALS, SCHEDULE, check_support

POOL_OPTIONS: Final = ("time_limit", *NEED_OPTIONS)  # the options that say what a job needs from its pool
ARRAY_OPTIONS: Final = ("afters", "needs", "labels")  # options with a value for each job, which the client distributes
# options that become headers or that the client handles, rather than request arguments
_CLIENT_OPTIONS: Final = frozenset(
    {"key", "headers", *POOL_OPTIONS, *ARRAY_OPTIONS, "id", "if_exists", "once", "create"}
)
JOB_NAMES: Final = frozenset(
    {*PROPERTIES, *SINGULAR_OPTIONS, *_CLIENT_OPTIONS}
)  # the options of jobs, for any destination
TASK_JOB_NAMES: Final = JOB_NAMES | {"reuse"}  # The jobs of tasks also have the options that `_job_spec` removes.
_REFILLABLE: Final = (list, set, Iterator)

Arguments = tuple[Sequence[Any], Any]  # the positional and keyword arguments of a call

# For each queue that has tasks in this process, a function that returns their `JobSpec.unpack` by the names in jobs.
decoders: dict[str, Callable[[], dict[str, Any]]] = {}

# A job that runs after other jobs: (queue or task, arguments), with the job's options as an optional third item.
type Gather = tuple[str | TaskLike, Any] | tuple[str | TaskLike, Any, JobOptions]


class TaskLike(Protocol):
    """A task, a task with options, or a task of Django's framework. The client must not import their classes."""

    def _job_spec(self, options: Mapping[str, Any], reuse_ms: int | None = None) -> JobSpec:
        """Describe jobs with these options. `reuse_ms` applies unless the task or the options have `reuse`."""


class Reuse(NamedTuple):
    """How jobs take stored results. `age_ms` is the greatest age of a result, and `is_forced` skips the lookup."""

    age_ms: int
    is_forced: bool
    version: str | None
    files: Sequence[str] | None = None  # a task's option `files`

    @property
    def has_age(self) -> bool:
        return self.age_ms < ANY_AGE_MS


class PackedJob(NamedTuple):
    """A validated job: its body, its headers, and the arguments of the `append` request."""

    body: bytes
    header: Header
    args: dict[str, Any]


class CallHeaders:
    """Collects the headers that a task has asked for, one call after another.

    If one job needs a header, all jobs of its array get it. The exceptions are TYPED and CLASSES, which would change
    their values.
    """

    def __init__(self) -> None:
        self.shared: dict[str, Any] = {}
        self.classes: list[str] = []
        self.converted: list[bool] = []

    def add(self, headers: dict[str, Any]) -> None:
        self.classes.append(sys.intern(headers.pop(CLASSES, "")))
        self.converted.append(headers.pop(TYPED, False))
        self.shared |= headers


class JobSpec(NamedTuple):
    """Everything about a job except its arguments, so that one value serves a whole array.

    `options` are the user's job options, and `headers` are Penstock's own. `unpack` turns the bytes of a result into
    its value. `source` is the task object, which checks arguments, and `features` names its options that some
    destinations lack. `inputs` has the jobs whose results are arguments. `has_context` says that the `on_enqueue`
    hooks have run. `classes` has the header CLASSES of each job, or "", if the jobs of an array differ in it.
    `digits` and `converted` have the headers DIGITS and TYPED in the same way.
    """

    queue: str
    task: str | None
    options: Mapping[str, Any]
    headers: Mapping[str, Any] = {}
    reuse: Reuse | None = None
    unpack: Callable[[bytes], Any] | None = None
    source: Any = None
    features: Sequence[str] = ()
    inputs: Sequence[Source] = ()
    has_context: bool = False
    classes: Sequence[str] = ()
    digits: Sequence[str] = ()
    converted: Sequence[bool] = ()

    def __eq__(self, other: object) -> bool:
        """Compare equal to the task's name, which a mock of the client expects as `task` from `Task.submit`."""
        return self.task == other if isinstance(other, str) else tuple.__eq__(self, other)

    def __str__(self) -> str:
        return str(getattr(self.source, "name", f"a job of the queue {self.queue}"))

    def with_headers(self, extra_headers: Mapping[str, Any]) -> JobSpec:
        return self._replace(headers={**self.headers, **extra_headers}) if extra_headers else self

    def as_text(self, digits: Sequence[str] = ()) -> JobSpec:
        """Return a spec for jobs whose arguments somebody has written, so that the annotations convert them.

        `digits` has the result of `format_digits` for the arguments of each job. Pass the spec as the `task` of
        `Client.submit`. Without this method, jobs count as coming from Python.
        """
        spec = self.with_headers({FROM: FROM_TEXT})
        if len(set(digits)) > 1:
            return spec._replace(digits=digits)
        return spec.with_headers({DIGITS: digits[0]}) if digits and digits[0] else spec

    def with_call_headers(self, headers: CallHeaders) -> JobSpec:
        spec = self.with_headers(headers.shared)
        if any(headers.converted):
            is_uniform = all(headers.converted)
            spec = spec.with_headers({TYPED: True}) if is_uniform else spec._replace(converted=headers.converted)

        if len(set(headers.classes)) > 1:
            return spec._replace(classes=headers.classes)
        return spec.with_headers({CLASSES: headers.classes[0]}) if headers.classes and headers.classes[0] else spec

    def with_inputs(self, job_inputs: Sequence[Inputs | None]) -> JobSpec:
        """Return a spec in which each job also has the parents whose results are among its arguments.

        `job_inputs` has these parents for each job, or None. They follow the parents that the options `after` and
        `afters` name. Raises InvalidArgument.
        """
        options = {**self.options}
        # Find the parents that the user has named for each job.
        explicit_afters = options.pop("afters", None) or [options.get("after")] * len(job_inputs)
        explicit_afters = check_list(explicit_afters, "afters", "one for each job")
        if len(explicit_afters) != len(job_inputs):
            raise InvalidArgument(
                f"{len(explicit_afters)} afters for {len(job_inputs)} jobs", "give one for each job, or None"
            )

        afters = [
            [*parents_of(after), *(inputs.after if inputs else ())]
            for after, inputs in zip(explicit_afters, job_inputs, strict=True)
        ]
        # A single job lists its parents in `after`, and an array in `afters`.
        options |= {"after": afters[0]} if len(job_inputs) == 1 else {"after": None, "afters": afters}
        # The header says that results are arguments. Its value says whether all parents come from the arguments.
        headers = {**self.headers, FROM_PARENTS: all(after is None for after in explicit_afters)}
        return self._replace(
            options=options,
            headers=headers,
            inputs=[source for inputs in job_inputs if inputs for source in inputs.sources],
        )

    def for_calls(
        self, calls: Sequence[Arguments], is_table: bool = False, is_written: bool = True
    ) -> tuple[JobSpec, list[Any]]:
        """Check the arguments of calls of the task, and return the spec and the bodies of their jobs.

        Each call is a pair (args, kwargs). The bodies are not packed yet. The returned spec also has the headers that
        the calls need, and their *inputs*, which are the other jobs whose results they take.

        With `is_table`, the arguments are cells, which get the annotated types. `is_written` is false if the submitter
        gave dictionaries instead of calls. Raises InvalidArgument.
        """
        task = self.source
        bodies: list[Any] = []
        headers = CallHeaders()
        inputs: list[Inputs | None] = [None] * len(calls)
        # Look for futures and jobs among the arguments. For one call without positional arguments, its keyword
        # arguments are enough.
        has_inputs = contains(calls[0][1] if len(calls) == 1 and not calls[0][0] else calls, Handle)

        for args, kwargs in calls:
            # `len(bodies)` is the index of the current call.
            try:
                if has_inputs and contains((args, kwargs), Handle):
                    (args, kwargs), inputs[len(bodies)] = with_references((args, kwargs))
                if type(kwargs) is not dict and not isinstance(kwargs, Mapping):
                    raise InvalidArgument(f"the arguments of {self} are {shown(kwargs)}", "give a dictionary")
                # Convert the cells of a table, unless the row refers to other jobs. Then let the task check the call.
                kwargs = task._signature.from_table(kwargs) if is_table and not inputs[len(bodies)] else kwargs
                body, call_headers = task._prepare(args, kwargs, is_written, has_inputs)
            except InvalidArgument as error:
                if len(calls) == 1:
                    raise
                raise InvalidArgument(f"job {len(bodies)} of {len(calls)}: {error.message}", error.hint) from error
            bodies.append(body)
            if len(calls) > 1:
                headers.add(call_headers)

        # The headers of a single call need no collecting, so they are used directly.
        spec = self.with_headers(call_headers) if len(calls) == 1 else self.with_call_headers(headers)
        return (spec.with_inputs(inputs) if has_inputs else spec), bodies

    def for_rows(self, rows: Any) -> tuple[JobSpec, Iterable[Any]]:
        """Check the arguments in `rows`, and return the spec and the bodies of their jobs.

        `rows` is a list with a dictionary for each job, or a data frame. Raises InvalidArgument.
        """
        signature = getattr(self.source, "_signature", None) if is_frame(rows) else None
        if is_frame(rows):
            from .frames import rows_of

            # `rows_of` leaves out missing cells. The parameters in `signature.blanks` get None for a missing cell.
            blanks = {name: None for name in (signature.blanks if signature else ()) if name in rows.columns}
            rows = [blanks | row for row in rows_of(rows, self.options.get("labels"))]

        # The fast path: plain dictionaries that pass the task's check are the bodies as they are.
        check = None if signature else getattr(self.source, "_plain_check", None)
        if check and {*map(type, rows)} == {dict} and not contains(rows, Handle):
            with suppress(InvalidArgument):  # The slower way below names the job that is wrong.
                deque(map(check, rows[1:]), maxlen=0)  # This checks each row without a loop in Python.
                # `for_calls` checks the first row. The first item of its result is the spec for all rows.
                return self.for_calls([((), rows[0])], is_written=False)[0], [*rows]
        # The slow way checks each row as a call. Only a data frame has a `signature`, and is then treated as a table.
        return self.for_calls([((), row) for row in rows], signature is not None, is_written=False)

    @property
    def uses_mpi(self) -> bool:
        return bool(self.options.get("ranks")) or "ranks" in self.features

    @property
    def _suffix(self) -> str:
        """The end of the name of a built-in task, which says whether these jobs run on MPI ranks."""
        if not self.uses_mpi or self.task == COMMAND:
            return ""
        return IN_BATCHES if getattr(self.source, "batch", False) else ON_RANKS

    def header(self) -> Header:
        """Return the headers of the jobs. Raises InvalidArgument."""
        options = self.options
        task = self.task
        if self.task == "" and self.source is not None:  # An empty name means that the task's name is ambiguous.
            raise InvalidArgument(
                f"there are several tasks called {str(self)!r} in one module, or for the queue {self.queue!r}",
                'give each of them a name="..." of its own, so that pools can tell them apart',
            )

        header = {FROM: FROM_PYTHON, **(build_header(options.get("headers"), options.get("key")) or {})}
        if task is not None:
            # Only the name of a built-in task gets the suffix for MPI.
            header[TASK] = _task_header(task + self._suffix if pool_option(str(task)) else task)
        header |= self.headers
        if header[FROM] is None:  # This is the copy of a job that has no origin.
            del header[FROM]
        if (limit := options.get("time_limit")) is not None:
            header[TIME_LIMIT] = SET_BY_CLIENTS[TIME_LIMIT].pack(limit, "time_limit")
        if (needs := pack_needs(options)) is not None:
            header[NEEDS] = needs
        return header

    def pack(self, body: bytes, is_checked: bool = True) -> PackedJob:
        """Validate the options, and return a single job. With `is_checked`, a topic will refuse the job."""
        if self.task and len(self.options) == ("create" in self.options) and not pool_option(self.task):
            header = {FROM: FROM_PYTHON, TASK: _task_header(self.task), **self.headers}
            if header[FROM] is not None:
                return PackedJob(body, header, {"jobs": True} if is_checked else {})
        args = properties_of(self.options, 1)
        return PackedJob(body, with_parent_ids(self.header(), args), {**args, "jobs": True} if is_checked else args)


def with_lists[Options: Mapping[str, Any]](options: Options) -> Options:
    """Return the options with lists in place of iterators of parents, because they are read more than once."""
    if "after" not in options and "afters" not in options:
        return options
    lists: dict[str, list[Any]] = {}
    if isinstance(after := options.get("after"), Iterator):
        lists["after"] = [*after]
    if isinstance(afters := options.get("afters"), Iterator | list | tuple):  # A generator may refill one list.
        lists["afters"] = [[*parents] if isinstance(parents, _REFILLABLE) else parents for parents in afters]
    return cast(Options, {**options, **lists})


def list_job_options(destination: str, function: Callable[..., Any]) -> list[str]:
    """Return the options of a function that sends jobs to `destination`, without those that it refuses."""
    return [name for name in list_options(function) if (destination, name) not in REFUSALS]


def check_job_names(options: Iterable[str], destination: str, function: Callable[..., Any]) -> None:
    """Raise InvalidArgument if one of the `**options` of `function` is unknown to all jobs and tasks.

    This early check only improves the hint. `properties_of` decides, after a task has removed its own options.
    """
    for name in options:
        if name not in TASK_JOB_NAMES:
            refuse_option(name, function.__qualname__, list_job_options(destination, function))


def spec_for(
    destination: str, queue: Any, task: Any, options: Mapping[str, Any], reuse_ms: int | None = None
) -> JobSpec:
    """Describe jobs for a destination, such as a single job, an array or a schedule.

    Raises InvalidArgument if the destination refuses one of the options.

    Either `queue` or `task` may be a task object. `task` may also be a spec, which `Task.submit` passes through the
    client's public methods, so that an application can wrap these methods.
    """
    options = with_lists(options)
    if "headers" in options:  # They are read again after a wait, for example once a missing queue has been created.
        with suppress(RecursionError):  # `JobSpec.header` refuses headers that contain themselves.
            options = {**options, "headers": copy_nested(options["headers"])}

    # Build the spec from another spec, from names, or from a task object.
    if type(task) is JobSpec:
        spec = JobSpec(queue, task.task, options, *task[3:])  # The remaining fields are copied.
    elif isinstance(queue, str) and isinstance(task, str | None):
        spec = JobSpec(queue, task, options)
    elif is_task(target := queue if task is None else task):  # A task object may stand in place of the queue.
        spec = target._job_spec(options, reuse_ms)
        if task is not None and queue != spec.queue:
            raise InvalidArgument(f"the queue of {spec} is not {shown(queue)}", "give the task in place of the queue")
    else:
        message = f"queue is {shown(queue)}" if task is None else f"task is {shown(task)}"
        raise InvalidArgument(
            message, 'give a task, as in (square, {"x": 3}), or names: ("work", {"x": 3}, task="square")'
        )

    # A single job supports everything. Other destinations, such as a schedule, lack some options and features.
    if destination != JOB and (spec.options or spec.source):
        used_options = [name for name, value in spec.options.items() if value is not None]
        check_support(destination, [*spec.features, *used_options], str(spec))
    # Executors run the hooks for each call. Transactions and schedules run them unless they send a plain message.
    return with_context(spec) if hooks and destination in (JOB, CALL, ARRAY, OUTBOX) else spec


def with_context(spec: JobSpec) -> JobSpec:
    """Run the `on_enqueue` hooks for some jobs, unless they have run already."""
    if not hooks or spec.has_context:
        return spec
    task = getattr(spec.source, "module_path", None) or getattr(spec.source, "name", spec.task)
    options, added = run_hooks(spec.queue, task, spec.options)
    return spec._replace(options=options, headers={**added, **spec.headers}, has_context=True)


def job_for(destination: str, queue: Any, args: Any, task: Any, options: Mapping[str, Any]) -> tuple[JobSpec, bytes]:
    """Return the spec and the packed body of one job, given the arguments of `Client.submit`.

    Jobs and futures among the arguments become the job's parents. Raises InvalidArgument.
    """
    spec = spec_for(destination, queue, task, options)
    # A task object (`spec.source`) checks the arguments, as the keyword arguments of one call. If `task` is a spec,
    # `Task.submit` has done that already. Otherwise, replace the handles of other jobs with references.
    if spec.source is not None and type(task) is not JobSpec:
        spec, (args,) = spec.for_calls([((), {} if args is None else args)], is_written=False)
    elif contains(args, Handle):
        args, inputs = with_references(args)
        spec = spec.with_inputs([inputs])
    if spec.inputs and destination == SCHEDULE:
        raise InvalidArgument("the arguments of a schedule cannot have jobs", "pass their results instead")
    return spec, values.pack(args)


def properties_of(options: Mapping[str, Any], count: int) -> dict[str, Any]:
    """Return the arguments of the `append` request for `count` jobs with these options. Raises InvalidArgument."""
    message_options = {name: value for name, value in options.items() if name not in _CLIENT_OPTIONS}
    for name in message_options:
        if name not in JOB_NAMES:
            refuse_option(name, "", sorted(JOB_NAMES))

    if options.get("id") is not None:
        message_options["ids"] = [options["id"]]
    properties = pack_batch(message_options, count) if message_options else {}
    if options.get("priority") == 0:  # send an explicit 0, or the jobs would get their task's priority
        properties["priority"] = 0
    return properties


@lru_cache(maxsize=1_000)
def _task_header(task: str) -> Any:
    return SET_BY_CLIENTS[TASK].pack(str(task), "task")
