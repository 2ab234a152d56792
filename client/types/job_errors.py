"""The encoding of job errors: a msgpack map with "type", "message", "traceback", "rank" and "arguments".

"arguments" holds the arguments of a built-in exception such as KeyError, so that an executor can raise it again. Other
exceptions are not rebuilt, because that would run code that the sender chose. Only a program that accepts pickled
results rebuilds them, from the key "pickle".

The error of a command has "command", with "exit_code", "stdout" and "stderr", in place of "traceback" and "arguments".
"""

import builtins
import re
import socket
import traceback
from collections.abc import Callable, Mapping
from typing import Any

from ...common.errors import CommandFailed, InvalidArgument, JobFailed, TooLarge
from ...protocol import values
from ...protocol.limits import REASON_KEPT_MAX
from ...protocol.refusal_texts import SHARED_CALL, is_loss

ERROR_MAX = 62_000  # the most bytes in a packed error; the broker does not store errors above 64 KiB
# The most bytes for an error's message and for its exception arguments. The traceback gets the rest of ERROR_MAX.
MESSAGE_MAX = 12_000
ARGUMENTS_MAX = 20_000
ARGUMENT_MAX = 2_000  # each exception argument is cut to this many bytes if all together exceed ARGUMENTS_MAX
# the error type of a call that failed because the executor's initializer raised
INITIALIZER_FAILED = "InitializerFailed"
# The name under which a call saves the pickle of a large exception. The pickle in its error then ends with this name.
SAVED_ERROR = "penstock.exception"
HOST_KEY = "penstock.host"  # Pools name the failing host under this key. An application may use "host" itself.
_PICKLE = "__penstock_pickle__"  # the attribute in which an exception carries its own pickle
LEFT_OUT = re.compile(r"\n\.\.\. \d+ bytes left out \.\.\.\n")  # This replaces the middle of a shortened text.
# If a command's output does not fit into its result, this is the result's first key, and its value says why. The usual
# four keys follow.
SHORTENED = "penstock.shortened"
SHORTENED_PREFIX = b"\x85" + values.pack(SHORTENED)  # In msgpack, 0x85 starts a dictionary with five items.


def pack_error(error: BaseException | Mapping[str, Any] | str) -> bytes:
    """Encode an error, given as an exception, a dictionary or a string. Raises InvalidArgument."""
    if isinstance(error, BaseException):
        text = "".join(traceback.format_exception(error))
        error_type = type(error).__name__
        arguments = arguments_of(error)
        error = {"type": error_type, "message": safe_str(error), "traceback": text, "arguments": arguments}
    elif isinstance(error, str):
        error = {"message": error}
    if not isinstance(error, Mapping):
        raise InvalidArgument(f"error is of type {type(error).__name__}", "give an exception, a dictionary or a string")
    return values.pack_plain(fit_error({"type": "", "message": "", "traceback": "", "rank": None, **error}))


def fit_error(error: Mapping[str, Any]) -> dict[str, Any]:
    """Return the error with its message and traceback shortened to fit the broker's size limit.

    The other fields stay whole, because programs decode them.
    """
    fields = dict(error)
    if isinstance(fields["message"], str):
        fields["message"] = cut_middle(fields["message"], MESSAGE_MAX)
    # The traceback gets the space that the message, the packed arguments and the pickle leave. The latter two count
    # for at most ARGUMENTS_MAX each, so that some space always remains.
    used_bytes = sum(len(data) for name in ("arguments", "pickle") if isinstance(data := fields.get(name), bytes))
    if isinstance(fields.get("traceback"), str):  # The error of a command has no traceback.
        fields["traceback"] = cut_middle(
            fields["traceback"], ERROR_MAX - MESSAGE_MAX - min(used_bytes, 2 * ARGUMENTS_MAX)
        )
    return fields


def arguments_of(error: BaseException) -> bytes | None:
    """Return the packed arguments from which a built-in exception can be rebuilt, or None for other exceptions."""
    error_type = type(error)
    if getattr(builtins, error_type.__name__, None) is not error_type or not isinstance(error, Exception):
        return None

    # Try ever simpler versions of the arguments, until one is small enough and usable.
    for get_arguments in (_full_arguments, _short_arguments, _text_as_arguments):
        try:
            arguments = get_arguments(error)
            data = values.pack(arguments)
            if len(data) <= ARGUMENTS_MAX:
                error_type(*arguments)  # This only tests that the exception can be rebuilt.
                return data
        except Exception:  # this version of the arguments cannot be packed or rebuild the exception; try a simpler one
            continue
    return None


def _full_arguments(error: Exception) -> Any:
    return error.__reduce__()[1]


def _short_arguments(error: Exception) -> tuple[Any, ...]:
    """Return an exception's arguments with long strings cut, so that the exception is small enough to be sent."""
    if isinstance(error, UnicodeDecodeError | UnicodeEncodeError):
        part = error.object[error.start : min(error.end, error.start + ARGUMENT_MAX)]
        return error.encoding, part, 0, len(part), f"{error.reason}, at position {error.start} of {len(error.object)}"
    arguments = (argument[:ARGUMENT_MAX] if isinstance(argument, bytes) else argument for argument in error.args)
    return tuple(
        cut_middle(argument, ARGUMENT_MAX) if isinstance(argument, str) else argument for argument in arguments
    )


def _text_as_arguments(error: Exception) -> tuple[str]:
    return (cut_middle(safe_str(error), ARGUMENT_MAX),)


def keep_pickle(error: Exception, data: bytes, has_room: bool = False) -> None:
    """Attach an exception's pickle to it, to be sent with the error, unless the pickle is too large for an error."""
    if has_room or len(data) <= ARGUMENTS_MAX:
        setattr(error, _PICKLE, data)


class WithoutInit:
    """A wrapper that unpickles as the wrapped exception without calling the exception's `__init__`.

    With `is_short`, long arguments are shortened.
    """

    def __init__(self, error: Exception, is_short: bool = False) -> None:
        self._error = error
        self._arguments = _short_arguments(error) if is_short else error.args

    def __reduce__(self) -> tuple[Any, ...]:
        return _remake, (type(self._error), self._arguments, self._error.__dict__)


def _remake(error_type: type[Exception], arguments: tuple[Any, ...], state: Mapping[str, Any]) -> Exception:
    error = error_type.__new__(error_type, *arguments)
    error.__dict__.update(state)
    return error


def pickle_of(error: BaseException) -> bytes | None:
    return getattr(error, _PICKLE, None)


def rebuild_exception(data: bytes | None, unpickle: Callable[[bytes], Any] | None = None) -> Exception | None:
    """Rebuild the built-in exception that a job raised. Return None for other exceptions or an unknown error.

    `data` is the packed error. With `unpickle`, rebuild any exception that came with a pickle, which can run arbitrary
    code. If unpickling fails, the exception that it raises is returned.
    """
    error = values.unpack(data) if data else None
    if unpickle and isinstance(error, Mapping) and isinstance(error.get("pickle"), bytes):
        try:
            unpickled = unpickle(error["pickle"])
        except Exception as exception:  # unpickling can raise anything
            return exception
        return unpickled if isinstance(unpickled, Exception) else None

    # Without a pickle, call the built-in exception class of that name with the packed arguments.
    if not isinstance(error, Mapping) or not isinstance(error.get("arguments"), bytes):
        return None
    error_type = getattr(builtins, str(error.get("type")), None)
    if not isinstance(error_type, type) or not issubclass(error_type, Exception):
        return None
    try:
        return error_type(*values.unpack(error["arguments"]))
    except Exception:  # the arguments do not fit this exception; the caller still has the message
        return None


def kind_of(data: bytes | None) -> str:
    """Return the name of the exception type in a packed error."""
    error = values.unpack(data) if data else None
    return str(error.get("type") or "") if isinstance(error, Mapping) else ""


def is_crash(data: bytes | None, reason: str | None) -> bool:
    """Return whether a job is dead because its worker process or its whole pool was lost."""
    if not data:  # A lost pool reports no error. The broker then says, for example, "its lease ended too often".
        return reason is not None and is_loss(reason)
    error = values.unpack(data)
    # An exception of the user's may have the same name, but its traceback starts differently.
    return kind_of(data) == "WorkerDied" and str(error.get("traceback")).startswith("WorkerDied")


def safe_str(error: BaseException) -> str:
    """Return `str(error)`, or a placeholder if the exception's `__str__` fails."""
    try:
        return str(error)
    except Exception as exception:
        return f"its text is not available: {type(exception).__name__}"


def cut_middle(text: str, size: int) -> str:
    """Return `text` with its middle cut out if it exceeds `size` bytes.

    Characters that are not valid UTF-8, which file names can contain, are escaped.
    """
    data = text.encode(errors="backslashreplace")
    if len(data) <= size:
        return data.decode()
    half = size // 2
    first, last = (part.decode(errors="ignore") for part in (data[:half], data[-half:]))
    return f"{first}\n... {len(data) - 2 * half} bytes left out ...\n{last}"


def reason_of(error: BaseException | Mapping[str, Any] | str) -> str:
    """Return the type and message of an error, in at most REASON_KEPT_MAX characters."""
    if isinstance(error, BaseException):
        error = {"type": type(error).__name__, "message": safe_str(error)}
    elif isinstance(error, str):
        error = {"message": error}

    error_type = str(error.get("type") or "")
    message = str(error.get("message") or "")
    reason = f"{error_type}: {message}" if error_type and message else error_type or message
    # A pool appends the remark SHARED_CALL to the error of a call whose jobs have all failed together.
    if reason.endswith(SHARED_CALL):  # The broker looks for this remark, so it must survive all shortening.
        start = cut_middle(reason.removesuffix(SHARED_CALL), MESSAGE_MAX)
        return start[: REASON_KEPT_MAX - len(SHARED_CALL)] + SHARED_CALL
    # A character has at most 4 bytes, so `cut_middle` serves mainly to escape what is not valid UTF-8.
    return cut_middle(reason[:REASON_KEPT_MAX], 4 * REASON_KEPT_MAX)


def other_host_in(data: bytes | None) -> str:
    """Return the host that a packed error comes from, or "" if that is unknown or this host."""
    error = values.unpack(data) if data else None
    host = str(error.get(HOST_KEY) or "") if isinstance(error, Mapping) else ""
    return "" if host == socket.gethostname() else host


def make_job_error(job: str, data: bytes | None, reason: str | None) -> JobFailed:
    """Return the JobFailed or CommandFailed exception for a dead job.

    `job` is the job's id, `data` its packed error, and `reason` the broker's short explanation.
    """
    error = values.unpack(data) if data else None
    if not isinstance(error, Mapping):
        return JobFailed(f"job {job} failed: {reason or 'no reason was given'}")

    # Build a message such as "job q/1 failed on rank 2 of host: KeyError: 'x'".
    error_type = str(error.get("type") or "")
    message = str(error.get("message") or reason or "")
    rank = error.get("rank")
    location = f" on rank {rank}" if rank is not None else ""
    if host := other_host_in(data):
        location += f" of {host}" if location else f" on {host}"
    text = f"job {job} failed{location}: {error_type + ': ' if error_type else ''}{message}"

    # The error of a command also has its exit code and its output.
    rank = rank if isinstance(rank, int) else None
    command = error.get("command")
    if isinstance(command, Mapping) and isinstance(code := command.get("exit_code"), int):
        outputs = {name: str(command.get(name) or "") for name in ("stdout", "stderr")}
        is_shortened = any(LEFT_OUT.search(output) for output in outputs.values())
        hint = _suggest_whole_output(job) if is_shortened else ""
        return CommandFailed(text, hint, rank=rank, exit_code=code, **outputs)
    return JobFailed(text, traceback=str(error.get("traceback") or ""), rank=rank)


def make_shortened_error(job: str, data: bytes) -> TooLarge:
    """Return the error for reading a command's result whose `data` starts with SHORTENED_PREFIX."""
    return TooLarge(f"job {job} has succeeded, but {values.unpack(data)[SHORTENED]}", _suggest_whole_output(job))


def _suggest_whole_output(job: str) -> str:
    return f"`penstock job result {job} --output` prints the whole output"
