"""The values that a job saves for its next attempt: the results of its steps, and its own state.

The supervisor holds the job's lease, but the worker process talks to the broker directly and names that lease. The
broker refuses to save anything once the lease has ended. A first attempt looks nothing up, since nothing can have been
saved.
"""

import math
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from hashlib import sha256
from typing import TYPE_CHECKING, Any

from ...common.errors import (
    Interrupted,
    InvalidArgument,
    LeaseLost,
    NotFound,
    PenstockError,
    PermissionDenied,
    SessionExpired,
    StorageFull,
    TooLarge,
    shown,
)
from ...common.library_values import to_built_in
from ...protocol.buffers import Buffer
from ...protocol.headers import FIRST_JOB, STUDY
from ...protocol.job_status import JobStatus
from ...protocol.large_values import Ref, pack_stub
from ...protocol.limits import SAVED_BYTES, SAVED_NAME_MAX
from ...protocol.reuse import INPUTS, OTHER_CODE, SAVED_TYPES
from ...protocol.values import pack, unpack
from .ending import NEVER, Ending, pool_stop
from .job_metadata import JobMetadata

if TYPE_CHECKING:
    from ...client import Client
    from ...client.connection.queue_ref import QueueRef
    from ...client.tracing import Tracing
    from ...client.values.saved_types import SavedTypes

# How long to retry saving a value during a broker outage. Giving up would make the job repeat finished work.
RETRY_FOR_S = 365 * 86_400
RECLAIM_S = 15.0  # After an outage, the pool gets this long to reclaim the job's lease.
RETRY_DELAY_S = 1.0
STARTED = "penstock.started"  # The name of the value that `save_first_id` saves.

Saved = tuple[bytes, Any]  # a packed value, and its entry in `SavedTypes`


class JobOrigin:
    """The broker that a process's jobs come from, and the settings that apply to all these jobs.

    `result_max` is the size of the largest result that fits into a message, and a result above `inline_max` is stored
    as a large value. `tracing` creates the jobs' spans, or is None. `ending` is the pool's end time. `pool_directory`
    is the pool's temporary directory, or "" outside a pool.
    """

    def __init__(
        self,
        endpoints: tuple[str, ...],
        result_max: int = 2**26,
        tracing: Tracing | None = None,
        ending: Ending = NEVER,
        pool_directory: str = "",
        inline_max: int = sys.maxsize,
    ) -> None:
        self.inline_max = inline_max
        self.pool_directory = pool_directory
        self.ending = ending
        self.endpoints = endpoints
        self.result_max = result_max
        self.saves_output = False  # Whether executors read what their calls print from the broker. See `transcript.py`.
        self.tracing = tracing
        # While a job is being debugged, the values that it saves stay in this dictionary instead of the broker.
        self.local_values: dict[str, bytes] | None = None
        # Logs and packs the exception of one call in a block, given the job and the name of its task.
        self.pack_error: Callable[[BaseException, JobMetadata, str], bytes] | None = None
        self.announce_failure: Callable[..., Any] | None = None  # See `WorkerProcess.announce_failure`.
        self.restart_clock: Callable[[], None] | None = None  # Lets the running job's time limit begin now.
        self.event_loop: Callable[[], Any] | None = None  # Returns the loop for the coroutines of this process.
        self._client: Client | None = None
        self._pid = 0  # The process that has created `_client`.
        self._lock = threading.Lock()

    @property
    def client(self) -> Client:
        """A client for the broker, created on first use and reused for later jobs."""
        return self.get_client(RETRY_FOR_S)

    def get_client(self, timeout_s: float) -> Client:
        """Return `client`, but wait at most `timeout_s` for the first connection."""
        from ...client import connect

        with self._lock:
            if self._client is None or self._pid != os.getpid():  # a task may fork
                self._client = connect(self.endpoints, name="penstock-task", retry_for=timeout_s)
                if timeout_s < RETRY_FOR_S:
                    # Later requests wait through an outage, as the requests of `client` always do.
                    self._client._connection.retry_for(RETRY_FOR_S * 1000)
                self._pid = os.getpid()
            return self._client

    def store(self, job: JobMetadata, buffers: Sequence[Buffer], fits_inline: bool) -> Ref | None:
        """Store a large value for a running job. Return None if the caller has to send it inline instead.

        That happens only if the value `fits_inline` and the broker is unreachable or full, because the pool can then
        hold the result. Raises TooLarge, LeaseLost or StorageFull.
        """
        from .large_results import STORE_TIMEOUT_S, store  # Imported late to keep startup fast.

        try:
            client = self.get_client(STORE_TIMEOUT_S / 2 if fits_inline else RETRY_FOR_S)
        except PenstockError:
            if fits_inline:
                return None
            raise
        return store(client._connection, job, buffers, fits_inline)

    def fetch_body(self, job: JobMetadata, body: bytes) -> bytes:
        """Return the inline form of a job's body, which is a stub."""
        from ...client.large.stubs import read_inline  # Imported late to keep startup fast.

        return self.read(lambda client: client._run(read_inline(job.queue, job.offset, body)))

    def read[T](self, request: Callable[[Client], T]) -> T:
        """Return what `request` reads from the broker, even if an outage outlasts the client's session."""
        while True:
            try:
                return request(self.client)
            except SessionExpired:
                time.sleep(RETRY_DELAY_S)

    def close(self) -> None:
        """Close the client, if one was created."""
        with self._lock:
            if self._client is not None and self._pid == os.getpid():
                self._client.close()
            self._client = None


class SavedValues:
    """The values that one job has saved, by name.

    In a collective job, all ranks of `comm` make the same calls. The first rank does the work and broadcasts the value.
    `inputs` returns the packed record of what the call has used so far, or b"" if there is none. Given `comm`, it
    first merges the records of all ranks. If the job is a block of calls, `call` is the number of the call that these
    values belong to.
    """

    def __init__(
        self, origin: JobOrigin, job: JobMetadata, comm: Any = None, inputs: Callable[..., bytes] = lambda *_: b"",
        call: int | None = None, check_signals: Callable[..., None] = lambda *_: None,
    ) -> None:  # fmt: skip
        self.call = call
        self._check_signals = check_signals  # Raises Interrupted if a signal has reached a subprocess of the task.
        self.is_used = False  # Whether the broker has a value of this call.
        self._inputs = inputs
        self._saved_inputs = b""  # The record of inputs that was saved last.
        # The id of the original job, if this job repeats or continues another one.
        self.first_id: str = (job.headers or {}).get(FIRST_JOB) or f"{job.queue}/{job.offset}"
        if call is not None:
            self.first_id += f"#{call}"
        self.is_of_study = STUDY in (job.headers or {})
        # Whether a step was refused. The task may catch that exception, and must then not save it as a failure.
        self._is_cut_off = False
        self._is_reuse_forbidden = False  # Whether `forbid_reuse` has been called.
        self.ends_seen = 0  # How often the task has found `CurrentJob.ending` true.

        self._origin = origin
        self._job = job
        self._queue: QueueRef | None = None  # The queue that answered the first read.
        self._comm = comm
        self._ranks_differ = False  # Whether the ranks have been found to pass different values.
        self._is_new = not job.may_have_saved  # True if no earlier attempt can have saved anything.
        self._names: set[str] = set()  # The names of the values that this attempt of the job has saved.
        # The names of the `CurrentJob.step` calls that this attempt has run or is running, each with the value that
        # `ends_seen` had at its start.
        self._steps: dict[str, int] = {}
        self._cached_types: SavedTypes | None = None  # The types of the saved values, once they have been read.
        self._lock = threading.RLock()  # Steps may run in several threads, and all their types are one saved value.

    @contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Reserve a step's name for the block. Raises InvalidArgument if this attempt has already used the name.

        A second step with the same name would silently get the first step's value without running. Raises Interrupted
        if the task has already noticed that its study is being stopped.
        """
        if name in self._steps:
            raise InvalidArgument(
                f"this attempt has done the step {name!r} already",
                f"give each step its own name, such as f'{name} {{number}}'",
            )

        self._is_cut_off = self._may_have_stopped_early  # The step might work on incomplete data.
        self._check_cut_off()
        self._steps[name] = self.ends_seen
        try:
            yield
        except BaseException:
            del self._steps[name]  # The step has failed, so free its name and let the task try it again.
            raise

    def find(self, name: str) -> Saved | None:
        """Return the packed value with this name and the description of its types, or None if nothing was saved."""
        if self._is_new and name not in self._names:
            return None

        def read() -> Saved | None:
            with self._lock:
                data = self._read(name)
                if data is None:
                    return None
                return data, self._types.find_entry(name, data)

        saved: Saved | None = self._run_on_first_rank(read)
        return saved

    def value_of(self, saved: Saved) -> Any:
        """Rebuild what `find` or `save` has returned. Raises InvalidArgument if its class is unknown or has changed."""
        return (self._cached_types or _load_types(None)).unpack(*saved)

    @property
    def _types(self) -> SavedTypes:
        with self._lock:
            self._cached_types = self._cached_types or _load_types(self._read(SAVED_TYPES))
            return self._cached_types

    def _read(self, name: str) -> bytes | None:
        """Return the bytes that are saved under this name, or None. The broker is asked only if it may have them."""
        if self._is_new and name not in self._names:
            return None
        if (local_values := self._origin.local_values) is not None and name in local_values:
            return local_values[name]

        from ...client.connection.queue_ref import QueueRef  # These are imported late to keep startup fast.
        from ...client.large.stubs import read_saved_inline

        # `tie` makes the request fail if the queue has been deleted since the first read, even if it was created again.
        queue = self._queue = self._queue or QueueRef(self._job.queue)

        def fetch(client: Client) -> bytes | None:
            return client._run(queue.tie(read_saved_inline(queue.name, self._job.offset, self._make_stored_name(name))))

        data = self._origin.read(fetch)
        self.is_used |= data is not None
        return data

    def _make_stored_name(self, name: str) -> str:
        """Return the name under which the broker has a value. Each call of a block has its own names."""
        return name if self.call is None else f"{self.call}:{sha256(name.encode()).hexdigest()[:32]}"

    def save(self, name: str, make_value: Callable[[], Any]) -> Saved:
        """Call `make_value`, save its result under `name`, and return the packed result."""
        if self._comm is not None:  # The value may depend on a subprocess or a file of another rank.
            self._check_signals(self._comm)
            self._inputs(self._comm)
        saved: Saved = self._run_on_first_rank(lambda: self._save(name, make_value()))
        self._names.add(name)
        return saved

    def compare_ranks(self, step: str, value: Any) -> str:
        """Return a warning once, on the first rank, if the ranks bring different values to `save` or to a step.

        Otherwise return "". `step` describes the step, and is empty for `save`.
        """
        if self._comm is None or self._ranks_differ:
            return ""
        from .rank_values import SAVE_WARNING, STEP_WARNING, ranks_differ  # Imported late to keep startup fast.

        self._ranks_differ = ranks_differ(self._comm, step, value)
        if self._ranks_differ and not self._comm.Get_rank():
            if step:
                return STEP_WARNING.format(step)
            return SAVE_WARNING
        return ""

    def make_key(self) -> str:
        """Return the idempotency key of the job, or of this call in a block of calls."""
        from ...protocol.idempotency_keys import make_idempotency_key  # Imported late to keep startup fast.

        job = self._job
        key = make_idempotency_key(job.queue, job.offset, job.incarnation, job.headers)
        return key if self.call is None else f"{key}#{self.call}"

    def save_first_id(self) -> None:
        """Make sure that the next run of a study continues this call, even if the call dies in its first step."""
        if self.is_of_study and self._is_new and not self._names:
            self.save(STARTED, lambda: True)

    @property
    def _may_have_stopped_early(self) -> bool:
        """Whether this is a call of a study that has ended, and the call has noticed that."""
        return self.ends_seen > 0 and self.is_of_study and pool_stop.deadline_s() < math.inf

    def check_return(self, subject: str, ends_seen_before: int = 0) -> None:
        """Warn if a call or step has returned after it saw `CurrentJob.ending`, because it may have stopped early.

        If its study is being stopped, also raise Interrupted, so that the value is not stored. `ends_seen_before` is
        the value of `ends_seen` at the start of the step.
        """
        if self._may_have_stopped_early or self.ends_seen > ends_seen_before:
            self._is_cut_off = self._may_have_stopped_early
            fate = "the next run continues from the last save" if self._is_cut_off else "its result will be reused"
            sys.stderr.write(
                f"penstock: {subject} returned after it saw `ending`, and {fate}. If it stopped early, it must save "
                "its position and raise penstock.Interrupted instead.\n"
            )
        self._check_cut_off()

    def _check_cut_off(self) -> None:
        """Raise Interrupted if a signal has reached a subprocess, or the study has stopped this call."""
        self._check_signals()
        if self._is_cut_off:
            raise Interrupted("the study has been stopped, so the next run continues this call")

    def check_files(self) -> None:
        """Keep later runs from using this job's result and saved values if a declared file of its study has changed."""
        if (listing := (self._job.headers or {}).get(STUDY)) and not self._is_reuse_forbidden:
            from .study_checks import has_changed_file  # Imported late to keep startup fast.

            if has_changed_file(listing):
                self.forbid_reuse()

    def forbid_reuse(self) -> None:
        """Keep later runs from using this job's result and saved values."""
        if not self._is_reuse_forbidden:
            self._store(OTHER_CODE, pack(True))
            self._is_reuse_forbidden = True

    def read_earlier_inputs(self) -> bytes:
        """Return the record of the inputs with which earlier attempts have saved values, or b"" if there is none."""
        data = self._read(INPUTS)
        return b"" if data is None else bytes(unpack(data))

    def save_inputs(self, record: bytes, is_final: bool = False) -> None:
        """Save the record of the files and other inputs that the job has used, unless it is empty or unchanged.

        `is_final` means that the record belongs to the job's result, so a study must keep it after the job is done.
        """
        with self._lock:
            if record and record != self._saved_inputs:
                self._store(INPUTS, pack(record))
                self._saved_inputs = record
        # A study keeps the record if any value is saved under the name OTHER_CODE, so save False there. Do not replace
        # an existing value, because `forbid_reuse` saves True under that name.
        if is_final and self.is_of_study:
            self._names.add(OTHER_CODE)  # Without this, `_read` would not ask the broker in a first attempt.
            if self._read(OTHER_CODE) is None:
                self._store(OTHER_CODE, pack(False))

    def _save(self, name: str, value: Any) -> Saved:
        """Pack and store a value, and return it with the description of its types. The name "" stands for the state.

        Raises InvalidArgument if the value cannot be saved. That error makes the job dead at once, because a retry
        would repeat the side effects and fail again. Raises Interrupted if the task may have stopped early.
        """
        self._check_cut_off()
        if name in self._steps:
            self.check_return(f"the step {name!r}", self._steps[name])

        subject = f"the step {name!r} did run, but its result" if name else "the state"
        try:
            # `entry` describes the value's types, such as dataclasses, which the packed bytes do not keep.
            data, entry = self._types.pack(value)
        except InvalidArgument as error:
            raise InvalidArgument(f"{subject} cannot be saved: {error.message}", error.hint) from error
        stored_data = self._store_if_large(data, subject)

        # Check and record the job's input files first, because the process may be killed once the value is stored.
        self.check_files()
        self.save_inputs(self._inputs())
        # Update the saved types if this value, or the one that it replaces, has an entry. Store the types first, so
        # that no value is ever stored without them.
        if entry or name in self._types.shapes:
            with self._lock:
                self._store(SAVED_TYPES, self._types.add(name, data, entry, self._read(name)))
                self._store(name, stored_data)
        else:
            self._store(name, stored_data)
        return data, entry

    def _store_if_large(self, data: bytes, subject: str) -> bytes:
        """Return a small packed value as it is. Store a large one separately, and return a stub that refers to it.

        Raises InvalidArgument if the value is too large. `subject` names the value in that error.
        """
        if len(data) <= SAVED_BYTES or self._origin.local_values is not None:
            return data

        try:
            ref = self._origin.store(self._job, [data], fits_inline=False)
        except TooLarge as error:
            raise InvalidArgument(f"{subject} cannot be saved: {error.message}", error.hint) from None
        assert ref is not None, "only a value that fits inline may be left unstored"
        return pack_stub([ref])

    def _store(self, name: str, data: bytes) -> None:
        """Save bytes in the broker under this name, and keep trying through a full disk or an outage.

        Raises LeaseLost if the job was cancelled, or if the pool no longer holds its lease.
        """
        if self._origin.local_values is not None:
            self._origin.local_values[name] = data
            return
        from ...client.connection.operations import save_value  # Imported late to keep startup fast.

        job = self._job
        reclaim_deadline_s = 0.0
        name = self._make_stored_name(name)
        self.is_used = True

        while True:
            sent_s = time.monotonic()
            try:
                self._origin.client._run(save_value(job.queue, job.offset, job.lease, name, data))
                return
            # The broker's disk is full. Keep trying, because failing would make the job repeat finished work.
            except StorageFull:
                time.sleep(RETRY_DELAY_S)
            except (LeaseLost, SessionExpired) as error:
                # An expired session or a slow answer indicates an outage, after which the pool needs time to reclaim
                # the lease. Without an outage, the deadline stays 0, so the error is raised at once.
                if isinstance(error, SessionExpired) or time.monotonic() - sent_s > RETRY_DELAY_S:
                    reclaim_deadline_s = time.monotonic() + RECLAIM_S
                if isinstance(error, LeaseLost) and self._is_cancelled():
                    raise LeaseLost(f"job {job.queue}/{job.offset} was cancelled, so it can save nothing") from None
                if time.monotonic() >= reclaim_deadline_s:
                    raise
                time.sleep(RETRY_DELAY_S)

    def _is_cancelled(self) -> bool:
        id = f"{self._job.queue}/{self._job.offset}"
        try:
            return self._origin.read(lambda client: client.job(id).status()) == JobStatus.CANCELLED
        except NotFound, PermissionDenied:  # The caller then raises the broker's more general error.
            return False

    def _run_on_first_rank(self, action: Callable[[], Any]) -> Any:
        """Call `action`, and return its result.

        In a collective job, only the first rank calls it, and all get the result.

        If it raises, the first rank raises the same exception, and the other ranks raise RuntimeError.
        """
        if self._comm is None:
            return action()

        error: BaseException | None = None
        outcome: tuple[Any, str] = (None, "")  # The result, and the reason of a failure.
        if self._comm.Get_rank() == 0:
            try:
                outcome = (action(), "")
            # Do not raise yet, because the other ranks are waiting for the broadcast below.
            except BaseException as exception:
                error = exception
                outcome = (None, f"{type(exception).__name__}: {exception}")

        value, failure_reason = self._comm.bcast(outcome, root=0)
        if error is not None:
            raise error
        if failure_reason:
            raise RuntimeError(f"the first rank has failed: {failure_reason}")
        return value


def check_name(name: str) -> str:
    """Return the name of a step as a string. Raises InvalidArgument if it is invalid."""
    name = to_built_in(name)
    if not isinstance(name, str) or not 1 <= len(name) <= SAVED_NAME_MAX:
        raise InvalidArgument(f"name is {shown(name)}", f"give the step a name of 1 to {SAVED_NAME_MAX} characters")
    return name


def check_loop(name: str) -> None:
    """Raise InvalidArgument if no event loop is running, so that the step could not be awaited."""
    import asyncio

    try:
        asyncio.get_running_loop()
    except RuntimeError:
        raise InvalidArgument(
            f"the function of the step {name!r} is a coroutine function, and the task is not",
            "define the task with `async def`, and call `await job.step(...)`",
        ) from None


def _load_types(data: bytes | None) -> SavedTypes:
    from ...client.values.saved_types import SavedTypes  # Most jobs save nothing.

    return SavedTypes(data)
