"""What happens around a call in a process that serves a shipped program, or that records inputs.

A call's *record* lists the inputs that it has read, such as code and files, so that a later run can tell whether the
result may be reused.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import cache
from typing import TYPE_CHECKING, Any, Protocol

from ...capture.state.lost_values import pop_refusal
from ...protocol.bundles import reference_in
from ...protocol.headers import RECORDED, STATE
from ..tasks.current_job import Running
from .communicators import warn_of_communicators
from .copied_generators import Watched, copied_generators
from .differences import differences
from .programs import programs
from .recorded_calls import record_unobserved_call, start_recorded_call

if TYPE_CHECKING:
    from ...capture.state.draws import DrawWatch
    from .cached_draws import CachedDraws
    from .call_record import RecordedCall
    from .unsent_inputs import UnsentInputs

# Takes this rank's record, and returns the records of all ranks of the call.
type ShareRecord = Callable[[bytes], Iterable[bytes]]


class Call(Protocol):
    """The fields of a `LoadedCall` that matter here."""

    package: str
    files: Sequence[str]
    is_batch: bool

    @property
    def function(self) -> Callable[..., Any]: ...

    @property
    def functions(self) -> list[Callable[..., Any]]: ...

    @property
    def inputs(self) -> list[Any]: ...

    @property
    def name(self) -> str: ...


class CallWatch:
    """Watches one call. Use `begin` before it, `find_failure` and `finish` after it, and `close` in any case."""

    _recorder: RecordedCall | None = None
    _generators: Watched | None = None  # The random number generators that the call may draw from.
    _cached_draws: CachedDraws | None = None
    _unsent_inputs: UnsentInputs | None = None
    _checks_paths = False  # Whether the call's relative paths are being checked.
    _has_compared = False  # Whether this worker was compared with the program after the call.
    _draws: DrawWatch | None = None  # Watches the global generators, if the call's draws from them matter.

    def __init__(self, running: Running, first: Running, is_of_program: bool, is_pickled: bool) -> None:
        """Start to watch the `running` call, which may still have to be loaded.

        `first` is the job that gets the record, which differs only on an MPI rank without jobs. A call `is_of_program`
        if an executor has sent it, and `is_pickled` if it has not arrived as a name.
        """
        self._running = running
        self._first = first
        self._is_of_program = is_of_program
        self._is_pickled = is_pickled
        if is_pickled:  # Loading such a call runs the executor's initializer, whose inputs count for all its calls.
            self._recorder = start_recorded_call(first)

    @property
    def is_recorded(self) -> bool:
        return self._recorder is not None

    def begin(self, call: Call, comm: Any = None) -> None:
        """Start to record a call that has been loaded. `comm` is its communicator on MPI ranks.

        Raises InvalidArgument if loading has tried to empty one of the program's output files.
        """
        running = self._running
        pop_refusal()  # Only the call's own uses of a lost value count.
        # A call by name has a state only if it can reach globals, such as a generator.
        state = running.headers.get(STATE) if self._is_of_program and running.origin.pool_directory else None
        if comm is None and (self._is_pickled or state is not None) and running.origin.pool_directory:
            # This may set a seed, which must not count as the call's own.
            self._generators = copied_generators.watch(running, call.function, self._name_program())
            self._cached_draws = programs.watch_cached_draws(call.function, self._name_program())

        if call.is_batch or RECORDED in running.headers:
            self._recorder = self._recorder or start_recorded_call(self._first)
            if self._recorder is not None:
                self._draws = _load_draw_watch()()
                self._recorder.begin(call.functions, call.inputs, call.package, call.files, self._draws)

        is_pickled_mpi_call = comm is not None and self._is_pickled
        has_global_copy = self._generators and any(copy.package for copy, _ in self._generators)
        if is_pickled_mpi_call or has_global_copy or self._cached_draws is not None:
            self._draws = self._draws or _load_draw_watch()()
        if is_pickled_mpi_call:
            warn_of_communicators(running, comm, call.function, call.inputs)

        if programs.output_guard is not None and (refusal := programs.output_guard.find_refusal()):
            raise refusal
        if programs.lost_files is not None:
            programs.lost_files.begin(running)
        if self._is_of_program and differences.other_directory:
            differences.relative_paths.begin(differences.other_directory)
            self._checks_paths = True
        if type(state) is str:
            self._unsent_inputs = programs.watch_unsent_inputs(running, state)

    def _name_program(self) -> str:
        if self._is_pickled:
            return programs.latest
        reference = reference_in(self._running.headers)
        return "" if reference is None else reference.program

    def find_failure(self, error: BaseException | None) -> BaseException | None:
        """Return the exception with which the call ends, given the `error` of its function.

        A call also fails if it has opened the wrong file, has imported a module that differs, or has lost a file. The
        same holds if it has read an input that was not sent, or if its random numbers conflict with another worker's.
        """
        if self._unsent_inputs is not None:
            error = _add_fault(error, self._unsent_inputs.end())
        error = _add_fault(error, pop_refusal())
        if self._generators:
            drawn = self._draws.list_drawn() if self._draws is not None else []
            repetition = copied_generators.check(self._running, self._generators, self._name_program(), drawn)
            error = _add_fault(error, repetition)
        if self._cached_draws is not None and self._draws is not None:
            pool_directory = self._running.origin.pool_directory
            error = _add_fault(error, self._cached_draws.check(pool_directory, self._draws.list_drawn()))
        if self._checks_paths:
            error = _add_fault(error, differences.relative_paths.end())
        if self._is_of_program:
            self._has_compared = True
            if (difference := differences.find_error()) is not None:
                error = _add_fault(error, difference)
        if programs.output_guard is not None and (refusal := programs.output_guard.find_refusal()):
            error = _add_fault(error, refusal)
        if programs.lost_files is not None:
            error = _add_fault(error, programs.lost_files.end(self._running))
        return error

    def finish(self, call: Call, share: ShareRecord | None) -> bytes:
        """Warn about the random numbers of a call that has returned. Return its packed record, or b"" if it has none.

        `share` is None unless the call runs on MPI ranks.
        """
        drawn = self._draws.list_drawn() if self._draws is not None else []
        if drawn and self._is_pickled:
            programs.warn_of_draws(self._running, call.function, drawn)
        if self._recorder is None:
            return b"" if self._running.origin.pool_directory else record_unobserved_call(self._first)

        self._recorder.record_draws(drawn)
        if share is not None:
            self._recorder.share(share, call.is_batch)
        record = self._recorder.finish()
        self._recorder.warn_if_unchecked(record, call.name)
        return record

    def store_record(self, record: bytes) -> None:
        """Save the result of `finish` with the call's jobs."""
        from .call_record import store_record  # Imported late to keep startup fast.

        store_record(self._running, record)

    def close(self) -> None:
        """Stop watching, and warn of the differences from the submitting program that do not fail a call."""
        if self._unsent_inputs is not None:
            self._unsent_inputs.end()
        if self._checks_paths:
            differences.relative_paths.end()
        if self._recorder is not None:
            self._recorder.close()
        if self._draws is not None:
            self._draws.close()
        if self._is_of_program:
            if not self._has_compared:  # The call has failed before its start, and a warning may explain that.
                programs.compare_state()
            differences.compare_libraries()


@cache
def _load_draw_watch() -> type[DrawWatch]:
    from ...capture.state.draws import DrawWatch  # Imported late to keep startup fast.

    return DrawWatch


def _add_fault(error: BaseException | None, fault: Exception | None) -> BaseException | None:
    """Return the exception of a call in which a check may have found a `fault`. A failed call keeps its own `error`."""
    if fault is None or fault is error:
        return error
    is_clean_exit = isinstance(error, SystemExit) and error.code in (0, None)  # An MPI rank may end like this.
    if error is None or is_clean_exit:
        return fault
    error.add_note(str(fault))
    return error
