"""The backend for Django's tasks framework. Use the dotted path of `Backend` in the TASKS setting.

The outbox is a database table that holds the jobs enqueued inside a transaction until it has committed. Each job gets
a token with a time and a random part, and the id of its `TaskResult` is "QUEUE-TOKEN". A job's body has `args`,
`kwargs`, and, if the job comes from `enqueue`, `about` with the details for its `TaskResult`.
"""

import os
import socket
import time
from bisect import bisect_right
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from inspect import isawaitable, iscoroutinefunction
from traceback import format_exception
from typing import Any, Final, cast

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.tasks import base, signals
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.utils.json import normalize_json

from ...client import Job, default_client
from ...client.connection.operations import fetch_job_message
from ...client.jobs.dropped_results import explain_dropped
from ...client.jobs.outcomes import NOT_KEPT
from ...client.jobs.spec import JobSpec, with_context
from ...client.large.stubs import read_inline, read_saved_inline
from ...client.types.job_ids import Parent, parse_id
from ...common.errors import Interrupted, InvalidArgument, NotFound, PenstockError
from ...compute.tasks.callables import signature_of
from ...compute.tasks.current_job import current_job, mark_returned, running_call
from ...compute.tasks.parameters import Parameters
from ...compute.tasks.result_error import unsendable
from ...compute.tasks.retry_later import OtherVersion, mark_refusal
from ...compute.tasks.task import Task as PoolTask
from ...compute.tasks.task_mistakes import QUEUE
from ...protocol.job_status import JobStatus
from ...protocol.values import unpack
from ...protocol.wire import unpack_payload
from .discovery import framework_task
from .event_loop import await_in_request, can_query, in_request, run_in
from .older_jobs import new_dated_token
from .results import add_details, body_of, new_result, set_fields, to_datetime

OPTIONS: Final = ("max_failures", "retry_delay", "retry_backoff", "retry_delay_max", "retry_jitter", "time_limit")
# The lowest Django priority that maps to each of Penstock's priorities 1 to 9. Django's default of 0 becomes 4.
PRIORITY_STEPS: Final = (-50, -10, -1, 0, 1, 2, 10, 50, 100)
# The longest queue name. A result id consists of the queue and a token, and must be under 64 characters.
QUEUE_MAX: Final = 38
# The name of the saved value with the class paths of a job's latest exceptions, by the numbers of its attempts.
RAISED: Final = "penstock.raised"
RAISED_MAX: Final = 100


@dataclass(frozen=True, slots=True, kw_only=True)
class Task(base.Task):
    """A Django task with Penstock's options. An option that is left as `...` comes from the backend's OPTIONS."""

    max_failures: Any = ...
    retry_delay: Any = ...
    retry_backoff: Any = ...
    retry_delay_max: Any = ...
    retry_jitter: Any = ...
    time_limit: Any = ...

    def _job_spec(self, options: Mapping[str, Any], reuse_ms: int | None = None) -> JobSpec:
        return _spec_of(self, self.get_backend(), options)

    def _prepare(
        self, args: Sequence[Any], kwargs: Mapping[str, Any], is_written: bool, has_inputs: bool
    ) -> tuple[dict[str, Any], dict[str, Any]]:
        """Return the body and the headers of a job that does not come from `enqueue`.

        `has_inputs` says that an argument is another job, which raises InvalidArgument. Arguments that the task does
        not accept raise TypeError.
        """
        if has_inputs:
            raise InvalidArgument(
                f"an argument of {self.module_path} is a job, but Django's tasks take only JSON values",
                "define the task with @penstock.task, or pass the job as `after`",
            )
        _check_call(self, args, kwargs)
        return normalize_json({"args": args, "kwargs": kwargs} if args else {"kwargs": kwargs}), {}


class Backend(BaseTaskBackend):
    """Submits tasks through the default client. Inside a transaction, they go through the outbox.

    Priorities are rounded down to one of ten levels: -100, -50, -10, -1, 0, 1, 2, 10, 50 and 100.

    A result's `id` differs from the id that `penstock job list` shows. Only the last entry in a result's `errors` has a
    traceback.
    """

    task_class = Task
    supports_defer = supports_async_task = supports_get_result = supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        if unknown := self.options.keys() - {*OPTIONS}:
            raise ImproperlyConfigured(
                f"TASKS[{alias!r}] has the unknown option {min(unknown)!r}. The options are {', '.join(OPTIONS)}. "
                "Give the address of the broker in PENSTOCK_ENDPOINT, or to penstock.set_default_client()."
            )

    def validate_task(self, task: Any) -> None:
        super().validate_task(task)
        if not QUEUE.fits(task.queue_name) or len(task.queue_name) > QUEUE_MAX:
            raise InvalidTask(f"A queue name may have up to {QUEUE_MAX} letters, digits, dots, _ and -.")

    def options_of(self, task: Any) -> dict[str, Any]:
        """Return the options of a task's jobs."""
        task_options = {name: value for name in OPTIONS if (value := getattr(task, name, ...)) is not ...}
        return {**self.options, **task_options, "priority": bisect_right(PRIORITY_STEPS, task.priority)}

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Submit a call of `task`, or store it in the outbox if a transaction is open. Return its `TaskResult`."""
        outbox, relay = _import_modules()
        self.validate_task(task)
        _check_call(task, args, kwargs)

        now_s = time.time()
        token = new_dated_token(now_s)
        queue = task.queue_name
        body = body_of(task, f"{queue}-{token}", normalize_json(args), normalize_json(kwargs), now_s)
        due_s = body["about"]["run_after"]
        spec = with_context(_spec_of(task, self, {"id": token, "due": due_s}))  # This runs the `on_enqueue` hooks.

        # `store` returns None if the job need not wait in the outbox, so submit it now.
        if outbox.store(spec, body, token) is None:
            client = default_client()
            # `submit` also accepts a `JobSpec` as `task`, although its signature does not say so.
            job = client.submit(queue, body, task=cast(str, spec._replace(unpack=None)), **spec.options)
            # Store the job's offset, because the broker may have forgotten the job's deduplication id by the time a
            # deferred job runs.
            if due_s is not None:
                try:
                    relay.remember(client, token, job, due_s)
                except NotFound:  # The broker's table does not exist yet.
                    client.create_table(relay.TABLE, exist_ok=True)
                    relay.remember(client, token, job, due_s)

        result = new_result(task, body, queue, "")
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    async def aenqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        return await await_in_request(partial(self.enqueue, task, args, kwargs))

    def _job_id(self, result_id: str) -> Parent:
        """Return the id of a result's job, with its queue's incarnation, for use as the parent of another job.

        While the job is in the outbox, return a placeholder id, which is replaced when the child is submitted. The
        incarnation tells a queue from an earlier queue with the same name. Raise TaskResultDoesNotExist if the job is
        unknown.
        """
        _, relay = _import_modules()
        queue, _, token = result_id.rpartition("-")
        # `in_request` runs the query in the thread that has the caller's database connections.
        is_in_outbox = in_request(
            lambda: can_query() and any(relay.waiting_row(alias, queue, token) for alias in relay.databases())
        )
        if is_in_outbox:
            return Parent(f"{relay.STAND_IN}{queue}.{token}/0", None)
        if (job := relay.job_of(default_client(), queue, token)) is None:
            raise _explain_unknown(result_id, queue)
        return Parent(job.id, job._ref.incarnation)

    def get_result(self, result_id: str) -> Any:
        """Return the `TaskResult` with this id, from an outbox or else from the broker.

        After the queue's `unique` time, the job is found by searching the arguments that the broker has kept. That may
        miss a cancelled job beyond `max_kept_arguments`, and any job if that option is 0.

        Raise TaskResultDoesNotExist if the id is malformed or unknown, or if the result is no longer kept.
        """
        _, relay = _import_modules()
        queue, _, token = str(result_id).rpartition("-")
        is_well_formed = QUEUE.fits(queue) and token.isascii() and token.isalnum() and len(token) < 64
        if is_well_formed:
            for alias in relay.databases():
                if (row := relay.waiting_row(alias, queue, token)) is not None:
                    call = relay.call_of(row)
                    return self._new_result(call.task, call.args, queue, result_id)
            try:
                job = relay.job_of(default_client(), queue, token)
            except InvalidArgument as error:  # The id names a topic or a table.
                raise TaskResultDoesNotExist(result_id) from error
            if job is not None:
                with suppress(NotFound):
                    return self._result_of(job, result_id)
            raise _explain_unknown(result_id, queue)
        raise TaskResultDoesNotExist(result_id)

    def _result_of(self, first_job: Job, result_id: str) -> Any:
        """Return the `TaskResult` of a job that the broker has, or of its latest retry.

        Raise TaskResultDoesNotExist if the result is no longer kept.
        """
        client = default_client()
        queue = first_job.queue
        job = first_job.describe()
        while job.retried_as is not None:
            job = client.job(job.retried_as).describe()
        if job.status == JobStatus.EXPIRED and not job.reason:
            reason = client._run(explain_dropped(queue)) or NOT_KEPT
            raise TaskResultDoesNotExist(f"{result_id} is no longer kept: {reason}")

        # A successful job's result includes its body as "call". Otherwise get the body from the broker.
        outcome = client.job(job.id).result() if job.status == JobStatus.DONE else {}
        body = outcome.get("call") or job.arguments or _fetch_large_body(*parse_id(job.id))
        result = self._new_result(job.task, body, queue, result_id)

        # `_run` has saved the class path of each failed attempt's exception.
        raised = client._run(read_saved_inline(*parse_id(job.id), RAISED)) if job.failures else None
        add_details(result, job, {} if raised is None else unpack(raised))
        set_fields(result, _return_value=outcome.get("return_value"))
        return result

    def _new_result(self, path: str | None, body: Any, queue: str, result_id: str) -> Any:
        task = framework_task(path or "")
        if task is None or (body.get("about") or {}).get("id", result_id) != result_id:
            raise TaskResultDoesNotExist(result_id)
        return new_result(task.using(backend=self.alias, queue_name=queue), body, queue, result_id)

    def pool_task(self, task: Any, queues: Sequence[str] | None) -> PoolTask[..., Any]:
        """Wrap a Django task so that a pool can run it from `queues`, or from any queue if that is None."""
        parameters = Parameters(task.func, task.takes_context)

        def run(args: Sequence[Any] = (), kwargs: dict[str, Any] | None = None, about: Any = None, **named: Any) -> Any:
            """Run the task. `named` holds the arguments of a job from the command line, HTTP or a schedule."""
            kwargs = {**(kwargs or {}), **named}
            # A job that does not come from `enqueue` has only named arguments, so recover the positional ones.
            if not (about or args):
                args, kwargs, _ = parameters.split(kwargs)
            return _run(task, {"args": args, "kwargs": kwargs, "about": about})

        wrapper = PoolTask(run, queue=task.queue_name, name=task.module_path, **self.options_of(task))
        wrapper._queues = queues
        wrapper._shares_limit = False  # A new queue does not get this task's `max_failures`.
        return wrapper


def _explain_unknown(result_id: str, queue: str) -> Any:
    """Return the error for a well-formed result id whose job is neither in an outbox nor in the broker."""
    reason = default_client()._run(explain_dropped(queue)) or NOT_KEPT
    return TaskResultDoesNotExist(f"{result_id} is unknown: its transaction has not committed, or {reason}")


def _fetch_large_body(queue: str, offset: int) -> Any:
    """Return the body of a job whose details lack it, or an empty dictionary if the broker no longer has it."""
    client = default_client()
    if not (data := client._run(fetch_job_message(queue, offset)).data):
        return {}
    return unpack(client._run(read_inline(queue, offset, unpack_payload(data)[0][0])))


def _spec_of(task: Any, backend: Backend, options: Mapping[str, Any]) -> JobSpec:
    """Return the `JobSpec` for a Django task's jobs. `options` override the task's own, and the queue is created."""
    job_options = {"create": True, **backend.options_of(task), **options}
    return JobSpec(
        task.queue_name,
        task.module_path,
        job_options,
        {},  # headers
        None,  # reuse
        lambda data: unpack(data)["return_value"],  # unpack: converts a stored result to the task's return value
        task,  # source: the object that checks the arguments
        ["backend"],  # features: what some destinations of jobs do not support
    )


def _import_modules() -> tuple[Any, Any]:
    """Import and return the `outbox` and `relay` modules.

    They cannot be imported at the top, because they need a model and Django creates backends before it loads models.
    """
    if not apps.is_installed(__package__):
        raise ImproperlyConfigured(f'Add "{__package__}" to INSTALLED_APPS, and run `python manage.py migrate`.')
    from . import outbox, relay

    return outbox, relay


def _check_call(task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
    """Raise TypeError if the task does not accept these arguments."""
    try:
        signature_of(task.func, follow_wrapped=False).bind(*[None] * task.takes_context, *args, **kwargs)
    except TypeError as error:
        raise TypeError(f"{task.module_path}(): {error}") from None


def _call_task(task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
    """Call the task, and return its result as a JSON value. Raises ResultError if it cannot be converted."""
    value = task.acall(*args, **kwargs) if iscoroutinefunction(task.func) else task.call(*args, **kwargs)
    if isawaitable(value):
        # Run an async task in the worker's event loop.
        running = running_call()
        assert running is not None
        assert running.origin.event_loop is not None
        value = run_in(running.origin.event_loop(), value)
    mark_returned()  # From here on, a kill does not interrupt the handling of the result.
    try:
        return normalize_json(value)
    except BaseException as error:
        raise unsendable(error) from error


def _run(task: Any, body: dict[str, Any]) -> dict[str, Any]:
    """Run the task in a worker process, send Django's signals, and return the value to store as the job's result."""
    job = current_job()
    running = running_call()

    # Refuse arguments that do not fit. Only a job from `enqueue` has "about". `enqueue` has accepted its arguments, so
    # the submitter must have another version of the task.
    try:
        _check_call(task, body["args"], body["kwargs"])
    except TypeError as error:
        refusal = InvalidArgument(str(error))
        mark_refusal(refusal, task.module_path)
        raise (OtherVersion(refusal) if body["about"] else refusal) from None

    # Report the start. Django counts attempts by `worker_ids`, so add an empty id for each earlier failure.
    assert running is not None
    assert running.first_metadata is not None
    result = new_result(task, body, job.queue, job.id)
    now = to_datetime(time.time())
    workers = [""] * running.first_metadata.failures + [f"{socket.gethostname()}:{os.getpid()}"]
    set_fields(result, status=base.TaskResultStatus.RUNNING, started_at=now, last_attempted_at=now, worker_ids=workers)
    signals.task_started.send(Backend, task_result=result)

    try:
        context = [base.TaskContext(task_result=result)] if task.takes_context else []
        value = _call_task(task, [*context, *result.args], result.kwargs)
    except Interrupted:  # The job is given back, which is not a failure.
        raise
    except BaseException as error:
        if running.is_killed:  # Only the supervisor knows whether this counts as a failure.
            raise

        # Report the failure. Save the exception's class path by attempt, so that `get_result` can show it later.
        path = f"{type(error).__module__}.{type(error).__qualname__}"
        trace = "".join(format_exception(error))
        result.errors.append(base.TaskError(exception_class_path=path, traceback=trace))
        with suppress(PenstockError):  # The task's own error matters more. Its class is then guessed from its name.
            saved_errors = job._saved.find(RAISED)
            raised = {**(job._saved.value_of(saved_errors) if saved_errors else {}), str(job.attempt): path}
            # Keep only the latest RAISED_MAX attempts.
            job._saved.save(RAISED, lambda: dict([*raised.items()][-RAISED_MAX:]))
        set_fields(result, status=base.TaskResultStatus.FAILED, finished_at=to_datetime(time.time()))
        signals.task_finished.send_robust(Backend, task_result=result)
        raise

    set_fields(
        result, status=base.TaskResultStatus.SUCCESSFUL, finished_at=to_datetime(time.time()), _return_value=value
    )
    # An error in a signal receiver must not cause the task to be retried.
    signals.task_finished.send_robust(Backend, task_result=result)
    # Store the arguments with the result, because the broker may drop the arguments of a finished job.
    return {"return_value": value, "call": body}
