"""Fetches a job, and calls its function in this process as a worker would. Nothing is written to the broker."""

import logging
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any

from ...capture.code.bundle import Bundle
from ...client import Client, Job
from ...client.connection.operations import ask, fetch_job_message, list_pool_offers
from ...client.jobs.functions import EVERYTHING, make_python_mismatch_error
from ...client.large.stubs import read_inline
from ...common.errors import InvalidArgument, NotFound, PermissionDenied
from ...protocol import values, wire
from ...protocol.bundles import reference_in
from ...protocol.headers import (
    AS_TASK,
    BUNDLED,
    COMMAND,
    FIRST_INCARNATION,
    FIRST_JOB,
    FUNCTION,
    PARENT_QUEUES,
    REUSE,
    SCHEDULED,
    TARGET,
    TASK,
    TENANT,
    pool_option,
    without_suffix,
)
from ...protocol.incarnations import INCARNATIONS
from ...protocol.log_lines import STDERR
from ...protocol.pythons import PYTHON, python_of_task
from ..calls.call_loaders import BuiltInTask, loader_of
from ..calls.commands import command_tasks
from ..calls.functions import function_tasks
from ..calls.loaded_call import FinalError, LoadedCall
from ..calls.task_loader import arguments_of, load_arguments
from ..loading.task_module import add_cwd_to_path
from ..process.lone_mpi import lone_mpi
from ..programs.bundles import fetch_bundle, import_bundled_task
from ..rank.call_scope import CallScope, Ranks
from ..rank.calling import Calling
from ..tasks.current_job import Running
from ..tasks.hooks import Hooks
from ..tasks.job_metadata import JobMetadata
from ..tasks.retry_later import OtherVersion
from ..tasks.saved_values import JobOrigin
from ..tasks.task import Task
from .code import find_local_task, reload_from_script, use_bundle, warn_of_other_code

log = logging.getLogger("penstock")


class _Origin(JobOrigin):
    """Reads through the connection of the job's handle, and keeps saved values in memory."""

    def __init__(self, job: Job[Any]) -> None:
        super().__init__(tuple(job._connection._endpoints), result_max=sys.maxsize)
        self.local_values = {}
        self._borrowed = Client(job._connection)  # The connection belongs to the caller, so it is never closed here.

    @property
    def client(self) -> Client:
        return self._borrowed


class _Printer:
    """A `Reporter` that prints the job's log lines instead of storing them."""

    def progress(self, index: int, fraction: float, text: str) -> None:
        """Drop the report, because a progress bar would disturb the debugger."""

    def log(self, index: int, lines: Sequence[str]) -> None:
        sys.stderr.write("".join(f"{line.removeprefix(STDERR)}\n" for line in lines))

    def is_cancelled(self, index: int) -> bool:
        return False


def run_here(job: Job[Any], current: bool, trust: bool, tasks: str | None) -> Any:
    """Run a job, and return its result. The job's own exception propagates."""
    with prepare_job(job, current, lambda user: trust, tasks) as call:
        return call()


@contextmanager
def prepare_job(
    job: Job[Any], is_current: bool, trusts: Callable[[str], bool], module: str | None
) -> Iterator[Callable[[], Any]]:
    """Load a job's code, and yield a function that runs the job. The process is restored when the block ends.

    With `is_current`, run the code as it is now, instead of the version that ran the job. `trusts` is asked before the
    code of another user runs. `module` names the tasks module to import. Raises NotFound, PermissionDenied or
    InvalidArgument.
    """
    info, body, headers = _fetch(job)
    # A suffix on the name of a built-in task means that the job ran under MPI.
    name = without_suffix(headers.get(TASK))
    if name != headers.get(TASK):
        log.warning("job %s ran on MPI ranks, and runs here on a single rank", job.id)

    # `pool_option` is set only for built-in tasks, which run a function or command that the submitter has chosen.
    if pool_option(name):
        _check_trust(job, info["user"], trusts)

    origin = _Origin(job)
    reference = reference_in(headers) if pool_option(name) else None
    metadata = JobMetadata(job.queue, job.offset, max(1, info["attempt"]), headers, 0, info["submitted_ms"] / 1000)
    with ExitStack() as stack:
        # Use the code bundle that was submitted with the job, if there is one, and load the task.
        bundle = None
        if reference is not None and reference.version:
            bundle = fetch_bundle(origin, reference, metadata)
            stack.enter_context(use_bundle(bundle, reference.digest, is_current))

        version = None if is_current else info["code"]
        task = _load_task(job, name, body, headers, module, version, has_bundle=bundle is not None)

        # Set up the hooks and the context that a worker would provide.
        hooks = Hooks()
        stack.callback(hooks.close)
        running = Running(origin, (metadata,), _Printer(), task=task.name)
        calling = Calling(origin, hooks, None)

        def run() -> Any:
            """Call the job's function, and raise its original exception instead of Penstock's wrapper."""
            try:
                with running:
                    if isinstance(task, BuiltInTask):
                        return _call_function(calling, task, body, headers, bundle if is_current else None)
                    return _call_task(calling, task, body, headers)
            except OtherVersion as error:
                cause: BaseException = error.cause
            except FinalError as error:
                cause = error.__cause__ or error
            raise cause

        def call() -> Any:
            if not isinstance(task, BuiltInTask):
                hooks.adopt()
            return hooks.context.run(run)

        yield call


def _fetch(job: Job[Any]) -> tuple[Mapping[str, Any], bytes, dict[str, Any]]:
    """Return a job's details, its body, and the headers to run it with.

    Raises NotFound if the job does not exist, or its arguments are no longer kept.
    """
    reply = job._run(fetch_job_message(job.queue, job.offset))
    if reply.body["status"] == "unknown":
        raise NotFound(f"job {job.id} does not exist")
    if not reply.data:
        retry_id = reply.body["retried_as"]
        hint = (
            f"debug its retry, {retry_id}"
            if retry_id
            else "a dead job keeps them; a job that is done keeps only those within its queue's --max-kept-arguments"
        )
        raise NotFound(f"the arguments of job {job.id} are no longer kept", hint)

    # Drop REUSE, which would make the run compare its code with the submitter's, and add the headers that the broker
    # reports separately.
    (body,), headers = wire.unpack_payload(reply.data)
    sent_headers = (headers or [None])[0] or {}
    job_headers = {name: value for name, value in sent_headers.items() if name != REUSE}
    job_headers[TENANT] = reply.body["tenant"]
    if "scheduled" in reply.body:
        job_headers[SCHEDULED] = reply.body["scheduled"]
    # PARENT_QUEUES tells which of the queues that have had the same name the job's parents belong to.
    job_headers[PARENT_QUEUES] = reply.body.get(INCARNATIONS)

    # If the body is only a reference to a large value, download the value.
    body = job._run(read_inline(job.queue, job.offset, body))
    # With FIRST_JOB, the job finds the steps that it has saved. Its step ids also need the incarnation.
    return reply.body, body, {**job_headers, FIRST_JOB: job.id, FIRST_INCARNATION: job._ref.incarnation or ""}


def _check_trust(job: Job[Any], submitter: str | None, trusts: Callable[[str], bool]) -> None:
    """Raise PermissionDenied unless the job's submitter is the current user or is trusted."""
    if submitter == job._run(ask("whoami"))["user"]:
        return
    user = submitter or "an unknown user"
    if not trusts(user):
        raise PermissionDenied(
            f"job {job.id} runs code that {user} has chosen, and that code could do anything in your name",
            "if you trust that user, write job.run_here(trust=True), or penstock job debug --trust",
        )


def _load_task(
    job: Job[Any],
    name: str | None,
    body: bytes,
    headers: Mapping[str, Any],
    module: str | None,
    version: str | None,
    has_bundle: bool,
) -> Task[..., Any]:
    """Return the task that runs a job. `version` is the code that ran the job, or None to skip the comparison."""
    if name == BUNDLED:
        return import_bundled_task(headers.get(TARGET))
    if name == COMMAND:
        return command_tasks(job.queue, True)[COMMAND]
    # `pool_option` is None unless the task is built in.
    if not pool_option(name):
        return _import_pool_task(job, name, module, version)

    # The job calls a plain function. Its code is either in the job's bundle or in the local files.
    if not has_bundle:
        _use_local_files(job, name, body, version)
    function_task = function_tasks(job.queue, [EVERYTHING]).get(str(name))
    if function_task is None:
        # The function was pickled by another version of Python.
        # Loading the bytecode could crash this process.
        raise make_python_mismatch_error(python_of_task(name), [PYTHON])
    return function_task


def _import_pool_task(job: Job[Any], name: str | None, module: str | None, version: str | None) -> Task[..., Any]:
    """Import the local task for a job. `version` is the code that ran the job, or None to skip the comparison."""
    pool_modules = _fetch_pool_modules(job)
    task, module = find_local_task(job.queue, name, module, pool_modules[:1])
    if version is not None:
        warn_of_other_code(job.id, version, module, pool_modules[1:])
    if task.collective:
        log.warning("%s is an MPI task, and runs here on a single rank", task.name)
    return task


def _use_local_files(job: Job[Any], name: str | None, body: bytes, version: str | None) -> None:
    add_cwd_to_path()
    if version is not None:
        module = str(arguments_of(body).get("function")).partition(":")[0] if name == FUNCTION else ""
        warn_of_other_code(job.id, version, module, _fetch_pool_modules(job))


def _fetch_pool_modules(job: Job[Any]) -> list[str]:
    """Return the tasks modules, as one item, and the allowed modules of the pools that work on a job's queue."""
    offers = job._run(list_pool_offers(job.queue))
    entries = (entry for offer in offers for entry in offer.info.tasks.split())
    return [entry for entry in dict.fromkeys(entries) if all(map(str.isidentifier, entry.replace(",", ".").split(".")))]


def _call_function(
    calling: Calling, task: Task[..., Any], body: bytes, headers: Mapping[str, Any], edited: Bundle | None
) -> Any:
    """Make an executor's call, and return its value.

    If `edited` is given, the function is reloaded from the current version of that bundle's script. Raises
    InvalidArgument for a job that is a block of several calls.
    """
    if "block" in arguments_of(body):
        raise InvalidArgument(
            "this job is a block of calls", "debug the single job of the call that crashed, or map without chunksize"
        )
    loader = loader_of(task)

    def load() -> LoadedCall:
        call = loader.load(body, headers)
        call.function = call.function if edited is None else reload_from_script(call.function, edited)
        return call

    # The job's task name differs if it has the MPI suffix. The function of an MPI task then gets a single rank.
    ranks = Ranks(_get_single_rank_comm()) if AS_TASK in headers and task.name != headers[TASK] else None
    return calling.run(CallScope(loader, ranks), load).value


def _get_single_rank_comm() -> Any:
    with lone_mpi.importing():
        from mpi4py import MPI

    return MPI.COMM_WORLD if MPI.COMM_WORLD.Get_size() == 1 else MPI.COMM_SELF


def _call_task(calling: Calling, task: Task[..., Any], body: bytes, headers: Mapping[str, Any]) -> Any:
    ranks = Ranks(_get_single_rank_comm()) if task.collective else None
    if not task.batch:
        return (task._unpack or values.unpack)(calling.call(task, body, headers, ranks))
    (result,) = calling.call_batch(task, [load_arguments(task, body, headers)], ranks).value
    if isinstance(result, BaseException):
        raise result
    return result
