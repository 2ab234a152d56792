"""Prints the output of finished commands, byte for byte and in constant memory."""

from __future__ import annotations

import codecs
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING

import msgpack

from ...client.jobs.commands import WHOLE_OUTPUT, check_of, is_excerpt
from ...peers.errors import CommandFailed, InvalidArgument, NotFound, PenstockError, visible
from ...peers.large_values import Ref, is_stub, pieces_of
from ..common import output
from ..common.exit_codes import FAILED, OK, SIGNALLED, exit_code, print_error
from .results import outcomes_of

if TYPE_CHECKING:
    from ...client import Client, JobArray

NAMED_MAX = 10  # Further cancelled jobs are only counted.
NOT_KEPT = "it was not kept, which needs `job run` with --wait or --keep-output, and a pool of 0.5.0 or later"


def print_outputs(client: Client, jobs: JobArray, as_json: bool, frees: bool = False) -> int:
    """Print the output of each command once it has finished. Return the first nonzero exit code, or 0.

    With `frees`, the broker forgets a job with a long output as soon as that is printed.
    """
    code, cancelled = OK, 0
    for outcome in outcomes_of(jobs):
        error, result, is_whole = outcome.error, outcome.value, True
        if isinstance(error, CommandFailed):
            result = {"exit_code": error.exit_code, "stdout": error.stdout, "stderr": error.stderr}
        if error is None and not (isinstance(result, dict) and result.keys() >= {"exit_code", "stdout", "stderr"}):
            raise InvalidArgument(f"job {outcome.id} is not a command", "leave out --output")
        is_long = result is not None and any(is_excerpt(result[stream]) for stream in ("stdout", "stderr"))
        if as_json:
            more = {} if error is None else {"error": error.message}
            output.print_json({"id": outcome.id, "status": outcome.status, "result": result, **more})
            if is_long:
                output.warn(f"JSON has only an excerpt of the output of job {outcome.id}, decoded as UTF-8", as_json)
        elif result is not None:
            for stream in ("stdout", "stderr"):
                is_whole &= _print(client, outcome.id, stream, result[stream])
            # The command was killed by a signal, perhaps at its time limit, which its own output does not show.
            if error is not None and result["exit_code"] < 0:
                output.note(f"error: {error.message}")
            elif error is not None and len(jobs) > 1:
                output.note(f"error: job {outcome.id} exited with code {result['exit_code']}")
        elif error is not None and (outcome.status != "cancelled" or (cancelled := cancelled + 1) <= NAMED_MAX):
            print_error(error, as_json=False)
        if frees and is_long:
            client.job(outcome.id).forget()
        code = code or _exit_code(error) or (OK if is_whole else FAILED)
    if cancelled > NAMED_MAX:
        output.note(f"error: {cancelled:,} jobs were cancelled in all")
    return code


def _print(client: Client, id: str, stream: str, text: str) -> bool:
    """Print one stream of a command, given the `text` in its result. Return False if it is incomplete."""
    write = _writer(stream)
    if not is_excerpt(text):
        write(text.encode())
        return True
    from ...client.connection.operations import saved_value  # Imported late to keep startup fast.
    from ...client.large import parts

    queue, _, offset = id.rpartition("/")
    try:
        data = client._run(saved_value(queue, int(offset), WHOLE_OUTPUT + stream))
        head, *rest = pieces_of(data) if data is not None and is_stub(data) else [data or b""]
        assert not isinstance(head, Ref)
        check, whole = msgpack.unpackb(head[:-5] + b"\xc0" if rest else head) if head else (None, None)
        if check != check_of(text) or isinstance(whole, str):  # It may be the output of an earlier attempt.
            write(text.encode())
            raise NotFound(str(whole) if check == check_of(text) else NOT_KEPT)
        write(whole or b"")
        for ref in rest:
            assert isinstance(ref, Ref)
            start = 0
            while start < ref.size:  # The output is written between requests, because a pipe may block.
                for part in client._run(parts.read_some(queue, int(offset), ref.id, start, ref.size))[1]:
                    write(part)
                    start += len(part)
    except PenstockError as error:
        output.note(f"error: the {stream} of job {id} is incomplete: {error.message}")
        return False
    return True


def _writer(stream: str) -> Callable[[bytes], None]:
    """Return a function that writes to a stream. A terminal gets text without control characters."""
    file, decoder = getattr(sys, stream), codecs.getincrementaldecoder("utf-8")("replace")

    def write(data: bytes) -> None:
        if data:
            file.flush()
            file.write(visible(decoder.decode(data))) if file.isatty() else file.buffer.write(data)
            file.flush()

    return write


def _exit_code(error: PenstockError | None) -> int:
    """Return the command's exit code as a shell reports it: 128 plus the signal number if it was killed."""
    if not isinstance(error, CommandFailed):
        return OK if error is None else exit_code(error)
    return error.exit_code if error.exit_code >= 0 else SIGNALLED - error.exit_code
