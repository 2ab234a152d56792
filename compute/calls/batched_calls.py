"""Runs the calls that a private executor makes of an MPI batch task. They arrive as pickles."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from typing import Any

from ...client.jobs.functions import FUNCTIONS_QUEUE
from ...protocol.headers import STUDY
from ..tasks.current_job import Running, mark_returned, running_call
from ..tasks.result_error import ResultError, check_batch
from ..tasks.task import Task
from .functions import FinalError, attach_pickle, pickled_result, with_parents
from .programs import programs
from .recorded_calls import recorded_call


def batch_of_calls(name: str, first: Running, first_call: Mapping[str, Any]) -> Task[..., Any]:
    """Return the task that runs a batch of pickled calls, which all have the same function.

    `first` and `first_call` describe one job of the batch, because a rank without jobs needs the function too.
    """

    def run(comm: Any, calls: Sequence[Mapping[str, Any]]) -> list[Any]:
        running = running_call()
        assert running is not None
        jobs = [Running(running.origin, (each,)) for each in running.metadata]
        with ExitStack() as stack:
            if (recorded := recorded_call(running if jobs else first)) is not None:
                stack.enter_context(closing(recorded))
            try:
                function = _loaded(first, first_call)[0]
                arguments = [_loaded(job, call)[1] for job, call in zip(jobs, calls, strict=True)]
                if recorded is not None:
                    recorded.begin(function, [value for each in arguments for value in each.values()])
                with running.guard():
                    answers = check_batch(getattr(function, "__name__", name), function(comm, arguments), len(jobs))
            except ResultError:
                raise
            except Exception as error:
                if (failure := _failure(jobs[0] if jobs else first, first_call, error)) is error:
                    raise
                raise failure from error
            mark_returned()
            results = [_outcome(*each) for each in zip(jobs, calls, answers, strict=True)]
            for job in running.jobs() if first.headers.get(STUDY) else ():
                job._saved.check_files()
            if recorded is not None:
                recorded.share(comm)
                return [it if isinstance(it, BaseException) else recorded.finish_pickled(it) for it in results]
            return results

    return Task(run, queue=FUNCTIONS_QUEUE, name=name, batch=True, ranks="all")


def _loaded(job: Running, call: Mapping[str, Any]) -> tuple[Callable[..., Any], dict[str, Any]]:
    with job:
        programs.meet()
        function, args, kwargs = programs.load(call["function"], call["arguments"], call["namespace"])
        programs.compare_state()
        return function, with_parents(args, kwargs)[1]


def _outcome(job: Running, call: Mapping[str, Any], answer: Any) -> Any:
    if isinstance(answer, BaseException):
        return _failure(job, call, answer)
    try:
        return pickled_result(answer)
    except ResultError as error:
        return error


def _failure(job: Running, call: Mapping[str, Any], error: BaseException) -> BaseException:
    """Return the exception with which a call fails, so that its future raises `error`."""
    with job:
        attach_pickle(error)
    if not call.get("final"):
        return error
    failure = FinalError()
    failure.__cause__ = error
    return failure
