"""Prints the output of finished commands, byte for byte and in constant memory.

If an output is too long for the job's result or error, or is not UTF-8, these have only an "excerpt". The pool then
saves the whole output as a separate value of the job.
"""

import base64
import codecs
import os
import shlex
import sys
import time
from collections.abc import Callable, Iterable
from itertools import takewhile
from typing import TYPE_CHECKING, Any

import msgpack

from ...client.jobs.commands import WAS_CONFINED, WHOLE_OUTPUT, checksum_excerpt, is_excerpt
from ...client.types.job_errors import SHORTENED, other_host_in
from ...common.errors import CommandFailed, InvalidArgument, NotFound, PenstockError, visible
from ...protocol import values
from ...protocol.job_status import UNFINISHED, JobStatus
from ...protocol.large_values import Ref, is_stub, pieces_of
from ...protocol.reuse import INPUTS
from ..common import output
from ..common.exit_codes import FAILED, OK, SIGNALLED, exit_code, print_error
from .results import outcomes_of

if TYPE_CHECKING:
    from ...client import Client, JobArray, JobOutcome

STREAMS = ("stdout", "stderr")
POLL_INTERVAL_S = 0.2
AHEAD_MAX = 5_000  # The most jobs whose statuses are read at once.
SIGNAL_MAX = 64  # The highest number of a signal on Linux.
NOT_KEPT = "the pool has not stored it: it could not reach the broker in time, or is older than 0.11.0"
LONG_BYTES = 60_000  # A result of this size counts as a long output.
CONFINEMENT_HINT = (
    "hint: the command was confined to protect the node's key, so it could not see the broker's data directory or "
    "saved logins, write in the directory of the tasks, use other accounts' private files or sudo, or act as an admin. "
    "In a pool with --allow, a member's command also has no token for the broker"
)


class Outputs:
    """Prints the outputs of some commands in order.

    With `forgets_long_outputs`, the broker forgets a job with a long output as soon as that is printed.
    """

    def __init__(self, client: Client, jobs: JobArray, as_json: bool, forgets_long_outputs: bool = False) -> None:
        self._client = client
        self._jobs = jobs
        self._as_json = as_json
        self._forgets_long_outputs = forgets_long_outputs
        self._printed_count = 0  # This is also the index of the next job to print.
        self._cancelled_count = 0
        self._first_exit_code = OK  # The exit code for the first job that has failed or whose output is incomplete.
        self._next_poll_s = 0.0  # The monotonic time before which `print_finished` does nothing.
        self._failed_indexes: set[int] = set()  # The indexes of the commands that have failed.
        # Whether a command has failed while it was confined, which CONFINEMENT_HINT explains.
        self._has_confined_failure = False

    def print_finished(self) -> None:
        """Print the next outputs as far as their jobs have finished, unless that was checked just now."""
        # On a terminal, output would be mixed up with the progress display.
        shows_progress = sys.stdout.isatty() and sys.stderr.isatty()
        if not shows_progress and (started_s := time.monotonic()) >= self._next_poll_s:
            # Count the jobs before the first unfinished one. Each range is (first offset, number of jobs, status).
            ranges = self._take_unprinted(AHEAD_MAX).ranges()
            finished_ranges = takewhile(lambda status_range: status_range[2] not in UNFINISHED, ranges)
            count = sum(count for _, count, _ in finished_ranges)
            for outcome in outcomes_of(self._take_unprinted(count)):
                self._print_outcome(outcome)
            # In a long array, the broker skips more and more outcomes for each poll. So let the polls get rarer as they
            # get slower, and take at most a quarter of the time.
            self._next_poll_s = started_s + max(POLL_INTERVAL_S, 4 * (time.monotonic() - started_s))

    def print_all(self, bodies: Iterable[bytes] = ()) -> int:
        """Wait for the remaining jobs and print their outputs. Return the exit code of the first that has failed.

        If the `bodies` of the jobs are given, the output ends with the command lines that have failed.
        """
        for outcome in outcomes_of(self._take_unprinted(len(self._jobs))):
            self._print_outcome(outcome)

        if self._has_confined_failure and not self._as_json:
            output.print_note(CONFINEMENT_HINT)
        if self._cancelled_count > 1 and not self._as_json:
            output.print_note(f"error: {self._cancelled_count:,} jobs were cancelled in all")

        if self._failed_indexes and bodies and len(self._jobs) > 1 and not self._as_json:
            from ...client.types.job_details import INDEX_VARIABLE  # Imported late to keep startup fast.

            output.print_note(f"error: {len(self._failed_indexes):,} of {len(self._jobs):,} commands failed:")
            for index, body in enumerate(bodies):
                if index in self._failed_indexes:
                    call = values.unpack(body)
                    # Each body has the command's words in "command", and its variables in "env".
                    array_index = (call.get("env") or {}).get(INDEX_VARIABLE)
                    # If the command refers to its index in the array, print that as an assignment before the command.
                    uses_index = array_index is not None and INDEX_VARIABLE in str(call["command"])
                    output.print_note(
                        f"{INDEX_VARIABLE}={array_index} " * uses_index + shlex.join(map(os.fsdecode, call["command"]))
                    )
        return self._first_exit_code or (FAILED if self._cancelled_count else OK)

    def _take_unprinted(self, count: int) -> JobArray:
        """Return up to `count` of the first jobs whose outputs are not printed yet."""
        jobs = self._jobs
        spans = []
        # A span is (first offset, number of jobs), and `index` is the position of its first job in the array.
        for (first, size), index in zip(jobs._spans, jobs._starts, strict=False):
            start = max(index, self._printed_count)
            end = min(index + size, self._printed_count + count)
            spans += [(first + start - index, end - start)] * (start < end)
        return type(jobs)(jobs._connection, jobs.queue, spans, jobs._cursor)

    def _print_outcome(self, outcome: JobOutcome) -> None:
        """Print the output and the error of the next command, and count it.

        With `forgets_long_outputs`, the broker then forgets a job with a long output. Raise InvalidArgument if the job
        is not a command.
        """
        error = outcome.error
        # `value` refuses a shortened result, whose whole output is fetched below.
        result = values.unpack(outcome.data or b"") if outcome._is_shortened else outcome.value
        is_cancelled = outcome.status == JobStatus.CANCELLED
        # A failed command has its output in its error instead of its result.
        if isinstance(error, CommandFailed):
            result = {"exit_code": error.exit_code, "stdout": error.stdout, "stderr": error.stderr}
            self._has_confined_failure |= not is_cancelled and _has_exited_confined(error)
        elif error is None and not (isinstance(result, dict) and result.keys() >= {"exit_code", "stdout", "stderr"}):
            raise InvalidArgument(f"job {outcome.id} is not a command", "leave out --output")

        is_long = result is not None and (
            len(outcome.data or b"") > LONG_BYTES or any(is_excerpt(result[stream]) for stream in STREAMS)
        )
        is_complete = True
        if self._as_json:
            is_complete = self._print_as_json(outcome, result, error)
        elif result is not None:
            for stream in STREAMS:
                is_complete &= self._copy_stream(outcome.id, stream, result[stream], _make_writer(stream))
        if error is not None and not self._as_json:
            self._print_failure(outcome, result, error)

        # Remember what `print_all` needs for its summary and its exit code.
        has_failed = error is not None and not is_cancelled
        if has_failed:
            self._failed_indexes.add(self._printed_count)
        if self._forgets_long_outputs and is_long:
            self._client.job(outcome.id).forget()

        self._printed_count += 1
        self._cancelled_count += is_cancelled
        if has_failed and self._first_exit_code == OK:
            self._first_exit_code = _shell_exit_code(error)
        if not is_complete and self._first_exit_code == OK:
            self._first_exit_code = FAILED

    def _print_as_json(self, outcome: JobOutcome, result: dict[str, Any] | None, error: PenstockError | None) -> bool:
        """Print the outcome of a command as one line of JSON. Return False if its output is incomplete."""
        is_complete = True
        if result is not None:
            result.pop(SHORTENED, None)
            result.pop(INPUTS, None)
            for stream in STREAMS:
                data = bytearray()
                is_complete &= self._copy_stream(outcome.id, stream, result[stream], data.extend)
                try:
                    result[stream] = data.decode()
                except UnicodeDecodeError:
                    # JSON holds only text, so the exact bytes get a field of their own.
                    result[stream] = data.decode(errors="replace")
                    result[f"{stream}_base64"] = base64.b64encode(data).decode()

        error_fields = {} if error is None else {"error": error.message}
        output.print_json({"id": outcome.id, "status": outcome.status, "result": result, **error_fields})
        return is_complete

    def _copy_stream(self, id: str, stream: str, text: str, write: Callable[[bytes], None]) -> bool:
        """Pass a command's whole stdout or stderr to `write`. If it is incomplete, print an error and return False."""
        try:
            _read_stream(self._client, id, stream, text, write)
        except PenstockError as error:
            print_error(NotFound(f"the {stream} of job {id} is incomplete: {error.message}"), self._as_json)
            return False
        return True

    def _print_failure(self, outcome: JobOutcome, result: dict[str, Any] | None, error: PenstockError) -> None:
        """Say why a job has not succeeded, unless it is the only job and its exit code tells that."""
        if result is None:  # The command has no exit code, for example because the job was cancelled.
            is_further_cancellation = outcome.status == JobStatus.CANCELLED and self._cancelled_count > 0
            if not is_further_cancellation:  # Those are only counted.
                print_error(error, as_json=False)
        elif result["exit_code"] < 0:
            # The command was killed by a signal, perhaps at its time limit, which its own output does not show.
            output.print_note(f"error: {error.message}")
        elif len(self._jobs) > 1:
            host_text = f" on {host}" if (host := other_host_in(outcome.data)) else ""
            output.print_note(f"error: job {outcome.id} exited with code {result['exit_code']}{host_text}")


def _has_exited_confined(error: CommandFailed) -> bool:
    """Return whether a confined command failed by itself, and not because of a signal or its time limit."""
    is_signalled = error.exit_code < 0 or SIGNALLED < error.exit_code <= SIGNALLED + SIGNAL_MAX
    return not is_signalled and f"exit code {error.exit_code}{WAS_CONFINED}" in error.message


def _read_stream(client: Client, id: str, stream: str, text: str, write: Callable[[bytes], None]) -> None:
    """Pass the stdout or stderr of a command to `write`, given the `text` in its result.

    If `text` is only an excerpt, fetch the whole output from the broker. If that was not kept, pass the excerpt and
    raise NotFound.
    """
    if not is_excerpt(text):
        write(text.encode())
        return

    from ...client.connection.operations import fetch_saved_value  # Imported late to keep startup fast.
    from ...client.large import parts

    queue, _, offset = id.rpartition("/")
    # The saved value is the pair (checksum of the excerpt, output). If the output was lost, a string with the
    # reason takes its place. A large value is a "stub": its head, followed by references to the stored output.
    data = client._run(fetch_saved_value(queue, int(offset), WHOLE_OUTPUT + stream))
    head, *refs = pieces_of(data) if data is not None and is_stub(data) else [data or b""]
    assert not isinstance(head, Ref)
    # A stub's head ends with the 5-byte msgpack header of the output. With nil (0xC0) instead, it can be unpacked.
    checksum, full_output = msgpack.unpackb(head[:-5] + b"\xc0" if refs else head) if head else (None, None)
    # With another checksum, this may be the output of an earlier attempt.
    if checksum != checksum_excerpt(text) or isinstance(full_output, str):
        write(text.encode())
        raise NotFound(str(full_output) if checksum == checksum_excerpt(text) else NOT_KEPT)

    write(full_output or b"")
    for ref in refs:
        assert isinstance(ref, Ref)
        start = 0
        while start < ref.size:  # The output is written between requests, because a pipe may block.
            # The second item of the reply has the next parts of the value.
            for part in client._run(parts.read_next_parts(queue, int(offset), ref.id, start, ref.size))[1]:
                write(part)
                start += len(part)


def _make_writer(stream: str) -> Callable[[bytes], None]:
    """Return a function that writes bytes to "stdout" or "stderr". A terminal gets text without control characters."""
    file = getattr(sys, stream)
    decoder = codecs.getincrementaldecoder("utf-8")("replace")

    def write(data: bytes) -> None:
        if data:
            file.flush()
            file.write(visible(decoder.decode(data))) if file.isatty() else file.buffer.write(data)
            file.flush()

    return write


def _shell_exit_code(error: PenstockError | None) -> int:
    """Return the command's exit code as a shell reports it: 128 plus the signal number if it was killed."""
    if not isinstance(error, CommandFailed):
        return OK if error is None else exit_code(error)
    return error.exit_code if error.exit_code >= 0 else SIGNALLED - error.exit_code
