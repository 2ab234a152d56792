"""The rules that hold around every call of a user's function, in the order in which they apply.

A call's "record" lists the inputs that it has read, such as code and files, so that a later run can tell whether the
result may be reused. A call is "pickled" if an executor has sent its function and arguments as a pickle.
"""

import errno
import inspect
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, NamedTuple

from ...common.errors import Interrupted
from ...protocol.headers import FROM, FUNCTION, RECORDED, STUDY
from ...protocol.large_values import InPieces
from ..calls.call_loaders import Loader
from ..calls.loaded_call import FinalError, LoadedCall
from ..calls.results import inline_or_store
from ..calls.shipped_programs import shipped_programs
from ..protocol.frames import Fault
from ..protocol.job_errors import as_shared, trace_of_user
from ..tasks.current_job import Running, mark_returned, running_call
from ..tasks.ending import Killed
from ..tasks.forks import end_child, generation
from ..tasks.job_metadata import list_headers
from ..tasks.result_error import check_batch
from ..tasks.retry_later import mark_refusal

if TYPE_CHECKING:
    from ..programs.call_watch import CallWatch


class Ranks(NamedTuple):
    """The MPI ranks that make a call together. The defaults suit a single rank outside a pool."""

    comm: Any
    # Returns the context of the function, given whether a failure of the call is final.
    guard: Callable[[bool], AbstractContextManager[None]] = lambda is_final: nullcontext()
    # Takes this rank's record of inputs, and returns the records of all ranks.
    share: Callable[[bytes], Iterable[bytes]] = lambda record: ()
    first: Running | None = None  # A rank without jobs uses this job of the batch for its hooks and its record.


class CallScope:
    """The context in which a call is loaded and made. Create one inside a `Running` block, and use it once.

    In the block, load the call, pass the result of `begin` to its function, and set `value`. After the block, call
    `pack_result`, or `pack_outcomes` for a batch.
    """

    _call: LoadedCall

    def __init__(self, loader: Loader, ranks: Ranks | None = None) -> None:
        """Create the scope of the running call. `ranks` is None unless the call runs on MPI ranks."""
        running = running_call()
        assert running is not None
        self._loader = loader
        self._ranks = ranks
        self._running = running
        # The job for the hooks and the record. An MPI rank without jobs uses the first job of the batch.
        self.first = running if ranks is None or running.metadata else ranks.first or running
        self.value: Any = None  # The function's return value.
        self._has_begun = False
        self._record = b""  # The packed record, once the call has returned.
        self._is_sent = True  # A rank without jobs sends no result, and only one rank of a collective job does.
        self._watch: CallWatch | None = None  # None unless the process serves a program or records inputs.
        self._guard: AbstractContextManager[None] | None = None  # The entered context from `Ranks.guard`.

    def __enter__(self) -> None:
        self._generation = generation()  # This number differs in a child process that the call forks.
        if self._loader.is_of_program:  # Loading such a call runs the program's code.
            self._watch = self._start_watching()

    def _start_watching(self) -> CallWatch:
        loader = self._loader
        support = shipped_programs.load_support()
        return support.watch_call(self._running, self.first, loader.is_of_program, loader.is_pickled)

    def _asks_for_record(self, call: LoadedCall) -> bool:
        if not call.is_batch:
            return RECORDED in self._running.headers
        return any(RECORDED in headers for headers in list_headers(self.first.metadata) if headers)

    def begin(self, call: LoadedCall) -> Sequence[Any]:
        """Start recording and watching a call that has been loaded, and return its positional arguments.

        On MPI ranks, also enter the context from `Ranks.guard`. A task then gets the communicator as its first
        argument.
        """
        running = self._running
        ranks = self._ranks
        if self._watch is None and (shipped_programs.support is not None or self._asks_for_record(call)):
            self._watch = self._start_watching()
        if self._watch is not None:
            self._watch.begin(call, ranks and ranks.comm)

        self._call = call
        self._has_begun = True
        if ranks is None:
            return call.args

        # Note whether this rank sends results: in a batch if it has jobs, and in a collective job if it is the first
        # rank.
        self._is_sent = bool(running.metadata) if call.is_batch else ranks.comm.Get_rank() == 0
        guard = ranks.guard(call.is_final())
        guard.__enter__()
        self._guard = guard
        return (ranks.comm, *call.args) if call.is_task else call.args

    def __exit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> bool:
        """Check the outcome of the call and finish its record, or raise the exception with which its job fails.

        Return False if the call could not be loaded, so that the error propagates. Otherwise return True, which
        suppresses a `sys.exit(0)` on an MPI rank.
        """
        if self._generation != generation():
            # This is a child process that the call has forked. It must exit instead of reporting a result.
            end_child(error)

        try:
            if not self._has_begun:  # The call could not be loaded.
                return False
            call = self._call
            # Turn the function's exception, or a value that is not allowed, into the failure of the call's first job
            # (index 0).
            try:
                if self._watch is not None:
                    error = self._watch.find_failure(error)
                if error is not None or self._guard is not None:
                    self._leave_function(call, error)
                self._check_value(call)
            except Killed:  # The pool has interrupted the call, so it reports no outcome.
                raise
            except BaseException as raised:  # This includes SystemExit, which argparse raises.
                if not isinstance(raised, Interrupted):
                    self._running.check_subprocesses()  # A subprocess that a signal has killed is no error of the call.
                raise self._make_failure(call, raised, 0, self.first)  # noqa: B904

            if self._watch is not None:
                self._record = self._watch.finish(call, self._ranks.share if self._ranks else None)
            return True
        finally:
            if self._watch is not None:
                self._watch.close()

    def _leave_function(self, call: LoadedCall, error: BaseException | None) -> None:
        """End the guard of an MPI call, and raise the function's exception if there is one."""
        # MPI programs often end a rank with `sys.exit(0)`, which is a success under mpiexec.
        if self._ranks and not call.is_batch and isinstance(error, SystemExit) and error.code in (0, None):
            error = None
        if self._guard is not None:
            self._guard.__exit__(*((None, None, None) if error is None else (type(error), error, error.__traceback__)))
        if error is not None:
            raise error

    def _check_value(self, call: LoadedCall) -> None:
        """Raise an exception if the value that the function has returned must not become a result.

        Otherwise record that the function has returned. This method also unwraps the value of a batch with one call,
        and turns a recorded generator into a list.
        """
        running = self._running
        if call.is_one:  # A batch function was called for a single job, and has returned a list with one result.
            (self.value,) = check_batch(call.name, self.value, 1)
            if isinstance(self.value, BaseException):
                raise self.value
        elif call.is_batch and self._watch is not None and self._watch.is_recorded and inspect.isgenerator(self.value):
            self.value = [*self.value]  # What the generator reads has to be recorded.

        if STUDY not in running.headers:
            mark_returned()
            return

        # The call belongs to a study, which saves results for later runs. So it must not have stopped early because the
        # pool's time was ending.
        for saved in running._saved or ():  # A call that has never asked for its job cannot have seen `ending`.
            saved.check_return(call.name)
        mark_returned()
        # The header is not empty if the study has declared files. If one has changed, the result must not be reused.
        if running.headers[STUDY]:
            for job in running.jobs():
                job._saved.check_files()

    def _make_failure(self, call: LoadedCall, error: BaseException, index: int, job: Running) -> BaseException:
        """Return the exception with which the job at this index fails, so that its submitter gets `error`.

        That is `error` itself if the job may be retried, and otherwise a `FinalError` that is caused by `error`.
        """
        if isinstance(error, OSError) and error.errno == errno.EROFS:
            from ..calls.commands import explain_read_only  # Few jobs fail like this.

            explain_read_only(error)
        call.encoder.attach_details(error, job)
        if call.named_package and _has_refused_arguments(call.function, error):
            # The job names its function, and another version of that package might accept the arguments.
            mark_refusal(error, FUNCTION, [call.named_package])
        if not call.is_final(index):
            return error
        failure = FinalError()
        failure.__cause__ = failure.__context__ = error
        return failure

    def pack_result(self) -> bytes | Callable[[], bytes]:
        """Return the packed result, or else a function that first makes the necessary requests to the broker.

        Both raise ResultError if the result cannot be packed, or is larger than the broker allows.
        """
        origin = self._running.origin
        is_plain = FROM not in self._running.headers  # The submitter may not know the newer types.
        data = self._call.encoder.pack(self.value, self._record, is_plain) if self._is_sent else b""
        # The result is ready if it is small, and if there is no record to store.
        if (
            type(data) is bytes
            and len(data) <= origin.inline_max
            and len(data) <= origin.result_max
            and not self._record
        ):
            return data
        return partial(self._store_result, data)

    def _store_result(self, data: bytes | InPieces) -> bytes:
        self._store_record()
        return inline_or_store(data, self._running.origin, self._running.metadata[0])

    def pack_outcomes(
        self, task: str, indexes: Sequence[int], make_fault: Callable[[int, BaseException], Fault]
    ) -> list[bytes | Fault]:
        """Store the record, and return the packed result or the failure of each job of a batch.

        `indexes` has the index of each job in its batch. An exception in the results fails its own job, through
        `make_fault`. Raises ResultError unless there is exactly one result for each job.
        """
        call = self._call
        running = self._running
        origin = self._running.origin
        # Check the number of results. The first argument is only the name for the error message.
        results = check_batch(task if call.package else call.name, self.value, len(indexes))

        self._store_record()

        # In the common case, all results are small and have the same kind of submitter, and are packed in one step.
        forms = {not headers or FROM not in headers for headers in list_headers(running.metadata)}
        if len(forms) == 1 and not any(issubclass(cls, BaseException | InPieces) for cls in {*map(type, results)}):
            packed = call.encoder.pack_all(results, is_plain=forms.pop())
            if packed and max(map(len, packed)) <= min(origin.inline_max, origin.result_max):
                return [*packed]

        # Otherwise pack each result separately. Large results are stored in the broker.
        outcomes: list[bytes | Fault] = []
        for index, (job_index, result) in enumerate(zip(indexes, results, strict=True)):
            try:
                if isinstance(result, BaseException):
                    raise self._make_failure(call, result, index, Running(origin, running.metadata[index : index + 1]))
                job = running.metadata[index]
                data = call.encoder.pack(result, self._record, is_plain=FROM not in (job.headers or ()))
                outcomes.append(inline_or_store(data, origin, job))
            except BaseException as error:
                outcomes.append(make_fault(job_index, error))

        # If every job has failed, add a remark about that to each error message.
        if len(results) > 1 and all(isinstance(result, BaseException) for result in results):
            return [
                as_shared(outcome) if isinstance(outcome, Fault) and outcome.is_of_task else outcome
                for outcome in outcomes
            ]
        return outcomes

    def _store_record(self) -> None:
        if self._watch and self._record and self._is_sent and not self._call.encoder.is_pickled:
            self._watch.store_record(self._record)


def _has_refused_arguments(function: Callable[..., Any], error: BaseException) -> bool:
    """Return whether Python has raised `error` because the arguments do not fit, so that the function has not run."""
    return type(error) is TypeError and inspect.isfunction(function) and trace_of_user(error) is None
