"""Builds the error of a failed job: a packed dictionary with the type, message, traceback, rank and host."""

import contextlib
import os
import signal
import socket
import traceback
import zlib
from collections.abc import Iterable, Mapping
from itertools import takewhile
from pathlib import Path
from types import FrameType, MappingProxyType, TracebackType
from typing import NamedTuple

from ...client.jobs.commands import OUTPUT_MAX
from ...client.types.job_errors import HOST_KEY, MESSAGE_MAX, arguments_of, cut_middle, fit_error, pickle_of, safe_str
from ...common.errors import CommandFailed, PenstockError
from ...protocol.refusal_texts import SHARED_CALL
from ..calls.import_faults import missing_module_hint
from ..tasks.job_metadata import JobMetadata
from .frames import Fault, pack, unpack

LOG_FILE = "PENSTOCK_NODE_LOG"  # This variable names the file that has the output of a pool and of its subprocesses.

Stacks = Mapping[int, str]  # Python stack traces by rank. See process/stacks.py.

# The directories of Penstock's code that calls tasks.
_CALLERS = {Path(__file__).parents[1] / name for name in ("rank", "tasks", "calls", "programs", "loading", "debugging")}
# asyncio is included because its event loop calls coroutines.
_OWN_CODE = _CALLERS | {Path(os.__file__).with_name("asyncio")}


def pack_exception(error: BaseException, rank: int) -> bytes:
    """Return the packed error for an exception from a task. The traceback starts at the user's code."""
    if isinstance(error, CommandFailed):
        return _pack_command(error, rank)
    trace = trace_of_user(error)
    # An error from Penstock's own checks needs no traceback, because no user code is involved.
    has_traceback = trace is not None or error.__cause__ is not None or error.__context__ is not None
    traceback_text = "".join(traceback.format_exception(type(error), error, trace)) if has_traceback else ""

    description = safe_str(error)
    # If the exception has no message, use its `repr`, unless it is one of Penstock's own errors.
    message = description if isinstance(error, PenstockError) or description else repr(error)
    if isinstance(error, ModuleNotFoundError):
        message += f"; {missing_module_hint()}"
    return pack_error(type(error).__name__, message, rank, traceback_text, arguments_of(error), pickle_of(error))


def trace_of_user(error: BaseException) -> TracebackType | None:
    """Return an exception's traceback starting at the user's code, or None if it contains no user code."""
    trace = error.__traceback__
    while trace is not None and (
        Path(file := trace.tb_frame.f_code.co_filename).parent in _OWN_CODE or file == contextlib.__file__
    ):
        trace = trace.tb_next
    return trace


def is_of_inner_call(error: BaseException) -> bool:
    """Return whether Penstock has raised this exception in a call that the user's code has made."""
    frames = traceback.walk_tb(trace_of_user(error))
    is_in_penstock = [frame.f_globals.get("__name__", "").startswith("penstock.") for frame, _ in frames]
    return not all(is_in_penstock) and is_in_penstock[-1]


def _pack_command(error: CommandFailed, rank: int) -> bytes:
    """Return the packed error for a failed command, with the command's output instead of a traceback."""
    outputs = {name: cut_middle(getattr(error, name), OUTPUT_MAX) for name in ("stdout", "stderr")}
    fields = {"type": error.code, "message": cut_middle(error.message, MESSAGE_MAX), "rank": rank}
    return pack({**fields, HOST_KEY: socket.gethostname(), "command": {"exit_code": error.exit_code, **outputs}})


def pack_error(
    kind: str,
    message: str,
    rank: int | None,
    text: str = "",
    arguments: bytes | None = None,
    pickled: bytes | None = None,
    *,
    host: str | None = None,
) -> bytes:
    """Return a packed error, shortened if it is too large.

    `kind` is the name of the error's type, and `text` is the traceback. `arguments` has the packed arguments of a
    built-in exception, and `pickled` is the pickled exception. Both let the client rebuild the exception. `host` is
    where the error happened: None means this host, and "" that the host is unknown.
    """
    text = text or f"{kind}: {cut_middle(message, MESSAGE_MAX)}\n"
    error = {"type": kind, "message": message, "traceback": text, "rank": rank, "arguments": arguments}
    error[HOST_KEY] = socket.gethostname() if host is None else host
    return pack(fit_error(error if pickled is None else error | {"pickle": pickled}))


def with_log(error: bytes) -> bytes:
    """Add the pool's log file to a packed error, if the pool belongs to `Executor.cluster`."""
    return pack(fit_error(unpack(error) | {"log": path})) if (path := os.environ.get(LOG_FILE)) else error


def with_remark(error: bytes, remark: str) -> bytes:
    """Return a copy of a packed error, with `remark` appended to its message."""
    fields = unpack(error)
    return pack(fields | {"message": f"{fields['message']} ({remark})"})


def as_shared(fault: Fault) -> Fault:
    """Return a copy of a job's failure that says that all jobs of its list have failed."""
    if fault.refused_names is not None:  # The job's own arguments are wrong, whatever its neighbours did.
        return fault
    fields = unpack(fault.error)
    return fault._replace(error=pack(fields | {"message": fields["message"].removesuffix(SHARED_CALL) + SHARED_CALL}))


class Failure(NamedTuple):
    """A job and its error. `checksum` covers the error's type and message, and the job's submission time."""

    queue: str
    offset: int
    checksum: int


def identify_failure(job: JobMetadata, fault: Fault) -> Failure:
    """Return a value that is equal whenever this job fails in the same way, in any process and with any other jobs."""
    fields = unpack(fault.error)
    # A queue that is created again repeats the offsets, but not the times.
    parts = job.timestamp, fields["type"], fields["message"].removesuffix(SHARED_CALL)
    return Failure(job.queue, job.offset, zlib.crc32(ascii(parts).encode()))


def with_killed_ranks(error: bytes, stacks: Stacks) -> bytes:
    """Return a copy of one rank's packed error, whose traceback also shows where the other ranks were killed."""
    fields = unpack(error)
    if "traceback" not in fields:  # The error of a command has its output instead.
        return error
    text = fields["traceback"] + "The other ranks were still running, and were killed.\n"
    return pack(fit_error(fields | {"traceback": with_stacks(text, stacks)}))


def pack_worker_death(ending: str, rank: int | None, stacks: Stacks = MappingProxyType({})) -> bytes:
    message = f"the process that ran this job on {socket.gethostname()} {ending}"
    return pack_error("WorkerDied", message, rank, with_stacks(f"WorkerDied: {message}\n", stacks))


def format_timeout(limit_s: float) -> str:
    """Return the error message for a job that exceeded its time limit."""
    return f"the job ran longer than its time limit of {limit_s:g} s and was killed"


def stack_of(frames: Iterable[tuple[FrameType, int]]) -> str:
    """Format a task's stack trace, leaving out Penstock's own calling code.

    `frames` yields (frame, line number), most recent call first.
    """
    codes = ((frame.f_code, line) for frame, line in frames)
    task_frames = takewhile(lambda entry: Path(entry[0].co_filename).parent not in _CALLERS, codes)
    return "".join(f'  File "{code.co_filename}", line {line} in {code.co_name}\n' for code, line in task_frames)


def with_stacks(text: str, stacks: Stacks) -> str:
    """Return the traceback `text` with each rank's Python stack appended."""
    return text + "".join(f"Rank {rank} was here (latest call first):\n{stack}" for rank, stack in stacks.items())


def make_cancelled_fault(index: int, rank: int) -> Fault:
    return Fault(index, pack_error("JobCancelled", "the job was cancelled", rank), is_cancelled=True)


def describe_status(status: int) -> str:
    """Describe how a process exited, given its exit code (negative for a signal)."""
    if status >= 0:
        return f"exited with status {status}"
    if status == -signal.SIGKILL:
        return "was killed by SIGKILL (the system does that when memory runs out)"
    try:
        return f"was killed by {signal.Signals(-status).name}"
    except ValueError:
        return f"was killed by signal {-status}"
