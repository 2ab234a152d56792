"""Temporary storage for the jobs of a bulk submission, after they are validated and before they are sent."""

import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import IO, Any, Final, Self, cast

from ...common.errors import InvalidArgument, shown
from ...protocol import values
from ...protocol.buffers import Buffer, Chain
from ...protocol.large_values import LARGE_BYTES
from ..large.stubs import split_body
from ..messages.in_order import PART_MAX, split_bodies
from ..types.checks import check_iterable, is_frame
from .inputs import Handle, Inputs, contains, with_references
from .partials import bind_partial
from .spec import CallHeaders, JobSpec
from .submit import PackedLabels, log

MEMORY_BYTES: Final = 32 << 20  # Beyond this size, further jobs go to a temporary file.
SPILL_BYTES: Final = 512 << 10  # Jobs are written in blocks of this size, while they are still in the CPU's cache.
SAMPLE_STEP: Final = 251  # Values are compared only if they agree in one of every so many bytes.

_SCALARS: Final = frozenset({int, float, str, bytes, bool, type(None)})


class PackedJobs:
    """The serialized arguments of many jobs.

    All jobs are read before the first is sent, so that one invalid job means that nothing is submitted. Large
    submissions spill to a temporary file, in which equal large values are stored once.

    A job may be a chain with views of the caller's arrays. `borrowed_bytes` is their size, which takes no memory.
    """

    def __init__(self) -> None:
        self.borrowed_bytes = 0
        self._first: list[bytes | Chain] = []  # the jobs that had filled the memory before the first spill
        self._recent: list[bytes | Chain] = []  # the jobs since then, or since the last spill
        self._recent_bytes = self._spilled_count = 0
        self._pieces: list[bytes | tuple[int, int]] = []  # the data, or its position and size in the file
        self._blocks: list[int] = []  # the numbers of the pieces that are lists of spilled jobs
        self._by_sample: dict[int, int] = {}  # the number of the latest piece with this hash of a sample
        self._file: IO[bytes] | None = None
        self._has_failed = False

    def add(self, args: Any) -> None:
        """Append a job's arguments. Raise InvalidArgument if they cannot be serialized."""
        self.extend([values.pack(args)])

    def extend(self, bodies: Iterable[bytes | Chain]) -> None:
        """Append jobs that are serialized already, and move them to the temporary file whenever memory is full."""
        recent = self._recent
        size = self._recent_bytes
        size_max = min(SPILL_BYTES, MEMORY_BYTES) if self._first else MEMORY_BYTES
        try:
            for body in bodies:
                if size > size_max and (self._first or size - self.borrowed_bytes > size_max):
                    if self._first:
                        self._spill()
                    else:
                        self._first += recent
                        size_max = min(SPILL_BYTES, MEMORY_BYTES)
                    recent.clear()
                    size = 0
                recent.append(body)
                size += len(body)
        finally:
            self._recent_bytes = size

    def _spill(self) -> None:
        """Move the recent jobs from memory to the temporary file, in blocks of several jobs.

        A large job is split into pieces, so that equal pieces are stored once. Its block then has only the numbers of
        these pieces.
        """
        for part in split_bodies([*map(bytes, self._recent)], PART_MAX):
            block = [
                body if len(body) < LARGE_BYTES else [self._store(piece) for piece, _ in split_body(body, LARGE_BYTES)]
                for body in part
            ]
            self._blocks.append(self._store(values.pack(block)))
        self._spilled_count += len(self._recent)

    def _store(self, data: Buffer) -> int:
        """Keep the data unless equal data is kept already, and return its number."""
        sample = hash(bytes(memoryview(data)[::SAMPLE_STEP]))
        if (number := self._by_sample.get(sample)) is None or self._read(number) != bytes(data):
            number = self._by_sample[sample] = len(self._pieces)
            self._pieces.append(self._write(data) or bytes(data))
        return number

    def _write(self, data: Buffer) -> tuple[int, int] | None:
        """Append data to the file, and return its position and size. Return None once a write has failed."""
        from tempfile import TemporaryFile  # imported here because few programs need it

        if self._has_failed:
            return None
        try:
            if self._file is None:  # With a buffer, a failed write could lose earlier data.
                self._file = TemporaryFile(buffering=0)  # noqa: SIM115
                # Close the file when this object is garbage-collected, but not at interpreter exit.
                weakref.finalize(self, self._file.close).atexit = False
            # Seek to the end of the file. An unbuffered write may write only a part, so repeat it.
            start = self._file.seek(0, 2)
            unwritten = memoryview(data)
            while unwritten:
                unwritten = unwritten[self._file.write(unwritten) :]
        except OSError as error:
            log.warning("jobs stay in memory until they are sent, because a temporary file has failed: %s", error)
            self._has_failed = True
            return None
        return start, len(data)

    def _read(self, number: int) -> bytes:
        if isinstance(piece := self._pieces[number], bytes):
            return piece
        assert self._file is not None
        start, size = piece
        with open(self._file.fileno(), "rb", closefd=False) as reader:  # An unbuffered read may return only a part.
            reader.seek(start)
            return reader.read(size)

    def as_labels(self) -> dict[str, Any]:
        """Return the option that makes these values the labels of jobs, or no option if there are none."""
        return {"labels": PackedLabels(self)} if self else {}

    @property
    def bodies(self) -> Self | list[bytes]:
        """The jobs, as a list if all are in memory as bytes, because a list is split into batches faster."""
        return self if self._first or self.borrowed_bytes else cast("list[bytes]", self._recent)

    def __len__(self) -> int:
        return len(self._first) + self._spilled_count + len(self._recent)

    def __iter__(self) -> Iterator[bytes]:
        yield from map(bytes, self._first)
        for block in self._blocks:
            for job in values.unpack(self._read(block)):
                yield job if type(job) is bytes else b"".join(map(self._read, job))
        yield from map(bytes, self._recent)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        if self._file is not None:
            self._file.close()


def prepare_rows(spec: JobSpec, rows: Any) -> tuple[JobSpec, Iterable[Any]]:
    """Let the task of `spec` check and convert each job's arguments. A generator becomes `PackedJobs`."""
    return (
        spec.for_rows(rows) if isinstance(rows, list | tuple) or is_frame(rows) else pack_rows(spec, rows, spec.source)
    )


def pack_rows(
    spec: JobSpec, rows: Iterable[Any], task: Any = None, is_blocking: Callable[[], bool] | None = None
) -> tuple[JobSpec, PackedJobs]:
    """Pack each job's arguments before reading the next job's, since a generator may refill the same objects.

    If `task` is given, it checks and converts the arguments. Return the packed jobs, and a spec that has each job's
    headers and inputs (the other jobs whose results it takes as arguments). Raises InvalidArgument.

    `is_blocking` returns whether the application cannot run until the jobs have been sent. Large arrays in a list of
    rows are then not copied.
    """
    packer = _RowPacker(spec, task)
    if task is None and type(rows) is list:
        # Take the fast path as far as possible. It returns the rows that it could not pack.
        rows = packer.pack_simple_rows(rows)
        # An iterator in the options is the application's code too, and runs later.
        has_lazy_option = any(isinstance(option, Iterator) for option in spec.options.values())
        packer.may_borrow = bool(rows) and not has_lazy_option and is_blocking is not None and is_blocking()
    packed = packer.packed
    packed.extend(packer.pack_bodies(rows))

    spec = spec.with_call_headers(packer.headers)
    if packer.inputs:
        spec = spec.with_inputs([*map(packer.inputs.get, range(len(packed)))])
    return spec, packed


class _RowPacker:
    """Packs the rows of one submission, and collects the headers and inputs of their jobs."""

    def __init__(self, spec: JobSpec, task: Any) -> None:
        self.packed = PackedJobs()
        self.headers = CallHeaders()
        self.inputs: dict[int, Inputs] = {}  # by the job's index, for the jobs that refer to other jobs
        self.may_borrow = False  # whether the large arrays of the rows stay unchanged until they have been sent
        self._spec = spec
        self._task = task

    def pack_simple_rows(self, rows: list[Any]) -> list[Any]:
        """Add rows to `packed` until the quick packer fails, and return the remaining rows."""
        with suppress(Exception):  # `pack_bodies` goes on with the row that has failed.
            self.packed.extend(map(values.small_packer(), rows))
        return rows[len(self.packed) :]

    def pack_bodies(self, rows: Iterable[Any]) -> Iterator[bytes | Chain]:
        """Yield the body of each row, which the caller must add to `packed` before it asks for the next."""
        task = self._task
        pack = values.small_packer()
        # These words are for the error if `rows` is not iterable.
        name, row_kind = ("arguments", "dictionaries") if task else ("many_args", "values")

        check_arguments = None  # the task's function for checking arguments, if they need no conversion
        for row in check_iterable(rows, name, f"{row_kind}, one for each job"):
            body = None

            # Try the quick packer first. `body` stays None if the row needs the full treatment. With a task, the
            # quick packer is used only once `check_arguments` is known, which is never the case for the first row.
            try:
                if task is None:
                    body = pack(row)
                elif check_arguments and type(row) is dict:
                    check_arguments(row)
                    body = pack(row)
                elif not getattr(task, "validate", None):
                    # A task that has a `validate` function never gets the quick check.
                    check_arguments = getattr(task, "_plain_check", None)
            except Exception:  # `_pack_fully` handles parents and large arrays, and raises for a wrong row.
                pass
            yield body or self._pack_fully(row)

    def _pack_fully(self, row: Any) -> bytes | Chain:
        """Pack a row that may refer to other jobs or need the task's conversions. Raises InvalidArgument.

        This also records the job's `inputs` and `headers`.
        """
        task = self._task
        try:
            # Replace each handle of another job with a reference to that job's result. The number of jobs that
            # are packed so far is this job's index.
            if has_inputs := contains(row, Handle):
                row, self.inputs[len(self.packed)] = with_references(row)
            if task is not None:
                if not isinstance(row, Mapping):
                    raise InvalidArgument(f"the arguments of {self._spec} are {shown(row)}", "give a dictionary")
                # Let the task check and convert the row, which has only keyword arguments.
                row, call_headers = task._prepare((), row, False, has_inputs)
                self.headers.add(call_headers)
            return values.pack(row, partial(self._borrow, row)) if self.may_borrow else values.pack(row)
        except InvalidArgument as error:
            if task is None:
                raise
            raise InvalidArgument(f"job {len(self.packed)}: {error.message}", error.hint) from error

    def _borrow(self, row: Any, buffers: list[Buffer]) -> bytes | Chain:
        from .borrowed_arrays import borrow_arrays  # Only large arrays need it.

        body, borrowed_bytes = borrow_arrays(row, buffers)
        self.packed.borrowed_bytes += borrowed_bytes
        return body


def pack_task_calls(spec: JobSpec, function: Any, iterables: Sequence[Iterable[Any]]) -> tuple[JobSpec, list[bytes]]:
    """Pack the calls of `Client.map` for the task of `spec`. Raises InvalidArgument.

    `function` is that task or a `partial` of it. Each iterable supplies one positional argument. Return the spec with
    each call's headers and inputs (the other jobs whose results it takes), and the body of each call.
    """
    calls = zip(*iterables, strict=False)
    # These calls are checked faster together.
    if all(type(column) in (list, tuple, range) for column in iterables):
        spec, rows = spec.for_calls([bind_partial(function, args, {}) for args in calls])
        return spec, [*map(values.pack, rows)]

    # Other iterables may refill the same objects, so pack each call before reading the next.
    task = spec.source
    headers = CallHeaders()
    is_partial = type(function) is partial

    def pack_call(number: int, call: Sequence[Any], has_inputs: bool) -> bytes:
        """Let the task check and convert one call, record the call's headers, and return its body."""
        args, kwargs = call if is_partial else (call, {})
        try:
            row, call_headers = task._prepare(args, kwargs, True, has_inputs)
        except InvalidArgument as error:
            raise InvalidArgument(f"job {number}: {error.message}", error.hint) from error
        headers.add(call_headers)
        return values.pack(row)

    # A partial may add keyword arguments. Other calls stay flat, because `pack_calls` is faster with those.
    bound_calls = (bind_partial(function, args, {}) for args in calls) if is_partial else calls
    bodies, inputs = pack_calls(bound_calls, pack_call)
    spec = spec.with_call_headers(headers)
    return (spec.with_inputs(inputs) if inputs else spec), bodies


def pack_calls(
    calls: Iterable[Sequence[Any]], pack_call: Callable[[int, Sequence[Any], bool], bytes]
) -> tuple[list[bytes], list[Inputs | None]]:
    """Pack each call before reading the next call, since a generator may refill the same objects.

    `pack_call` gets the call's number, its arguments, and whether they refer to other jobs. Returns the bodies, and the
    inputs of each job. The list of inputs is empty if no job has any.
    """
    bodies: list[bytes] = []
    inputs: dict[int, Inputs] = {}
    for number, args in enumerate(calls):
        # A `Handle` stands for another job. Arguments that are all scalars need no search for one.
        has_inputs = not _SCALARS.issuperset(map(type, args)) and contains(args, Handle)
        if has_inputs:
            args, inputs[number] = with_references(args)
        bodies.append(pack_call(number, args, has_inputs))
    inputs_by_job = [*map(inputs.get, range(len(bodies)))] if inputs else []
    return bodies, inputs_by_job
