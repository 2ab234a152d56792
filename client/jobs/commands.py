"""The arguments of jobs that run commands. A pool runs these jobs if it was started with `--allow-commands`."""

import os
import zlib
from collections.abc import Iterable, Mapping
from pathlib import PureWindowsPath
from typing import Any, TypedDict

from ...common.errors import InvalidArgument, shown
from ...common.library_values import to_built_in
from ..types.checks import check_list
from ..types.job_errors import LEFT_OUT

COMMANDS_QUEUE = "commands"  # the default queue for command jobs and for pools that run them
# With the name of a stream, this names the saved value that has a command's whole output. That value is a list of the
# `checksum_excerpt` the excerpt, and either the bytes or the reason why they are missing.
WHOLE_OUTPUT = "penstock."
OUTPUT_MAX = 20_000  # the bytes of each stream in the error of a failed command, which may have 64 KiB in all
WAS_CONFINED = " while it was confined"  # The error of a confined command has these words after the exit code.


class CommandResult(TypedDict):
    """The result of a command that exited with code 0.

    A result holds up to 16 MiB of each stream. If the command printed more, reading the result raises `TooLarge`.
    `penstock job result ID --output` prints that output too, byte for byte.

    Attributes:
        exit_code: Always 0. Any other exit code raises `CommandFailed`.
        stdout: The whole standard output, decoded as UTF-8. Other bytes become the replacement character.
        stderr: The whole standard error, decoded in the same way.
        seconds: How long the command ran.
    """

    exit_code: int
    stdout: str
    stderr: str
    seconds: float


def command_job(
    command: Iterable[str | os.PathLike[str]],
    cwd: str | os.PathLike[str] | None,
    env: Mapping[str, str] | None,
    final: bool,
) -> dict[str, Any]:
    """Return the arguments of a job that runs this command, by default in the current directory.

    With `final`, the job is not retried if the command fails. Raises InvalidArgument if the command is invalid.
    """
    arguments = check_list(command, "command", 'strings, such as ["./simulate", "--x", "3"]')
    argv = [os.fspath(word) if isinstance(word, os.PathLike) else word for word in arguments]
    directory = _convert_windows_cwd(cwd) if os.name == "nt" else os.path.abspath(cwd or ".")
    environment = {name: to_built_in(value) for name, value in dict(env or {}).items()}
    check_command(argv, directory, environment)
    return {"command": argv, "cwd": directory, "env": environment, "final": to_built_in(final)}


def _convert_windows_cwd(cwd: str | os.PathLike[str] | None) -> str | None:
    """Convert a `cwd` that was given on Windows to a POSIX path on the pool's host.

    Return None, which means the pool's own directory, if `cwd` is None. Raises InvalidArgument if the path is relative
    or has a drive letter.
    """
    if cwd is None:
        return None
    path = PureWindowsPath(cwd)
    if path.drive or not path.root:
        raise InvalidArgument(
            f"cwd is {os.fspath(cwd)}, but the command runs on the pool's host",
            "give an absolute path on that host, such as /home/me/study",
        )
    return path.as_posix()


def check_command(
    command: list[str],
    cwd: str | None = None,
    env: dict[str, str] | None = None,
    final: bool = False,
    inherited: dict[str, str] | None = None,
    umask: int | None = None,
) -> None:
    """Raise InvalidArgument if no operating system could run this command, for example because of a NUL character.

    The parameters are the arguments of a command job, including `final`, which needs no check. `inherited` has the
    submitter's environment variables, which `env` overrides.
    """
    if not command or command[0] == "":
        raise InvalidArgument("command names no program", 'give its strings, such as ["./simulate", "--x", "3"]')
    if umask is not None and not 0 <= umask <= 0o777:
        raise InvalidArgument(f"umask is {umask}", "give a number from 0 to 0o777")

    # Check every string of the job. `env` now has all variables, including the inherited ones.
    env = {**(inherited or {}), **(env or {})}
    texts = {"command": command, "cwd": [cwd or ""], "env": [*env, *env.values()]}
    for name, values in texts.items():
        for value in values:
            if not isinstance(value, str) or "\0" in value or not _is_valid_utf8(value):
                raise InvalidArgument(f"{name} has {shown(value)}", "give strings in UTF-8, without NUL characters")

    invalid_names = [name for name in env or {} if not name or "=" in name]
    if invalid_names:
        raise InvalidArgument(f"env has the name {shown(invalid_names[0])}", "a name must not be empty or contain =")


def capture_environment() -> tuple[dict[str, Any], list[str]]:
    """Return job arguments that copy this process's environment and umask, and the names of unsendable variables.

    Penstock's own variables are omitted, and so is any variable that contains a Penstock token.
    """
    # The only way to read the umask is to set it, so restore it at once.
    umask = os.umask(0o077)
    os.umask(umask)

    # Every token starts with "pstk1_".
    variables = {
        name: value for name, value in os.environ.items() if not name.startswith("PENSTOCK_") and "pstk1_" not in value
    }
    unsendable_names = [name for name, value in variables.items() if not name or not _is_valid_utf8(name + value)]
    job_arguments = {
        "inherited": {name: value for name, value in variables.items() if name not in unsendable_names},
        "umask": umask,
    }
    return job_arguments, unsendable_names


def is_same_program(first_path: str, second_path: str) -> bool:
    """Return whether two paths lead to the same program.

    The `python` of a virtual environment is a link to the system's Python, but has other packages.
    """
    directories = {os.path.realpath(os.path.dirname(path)) for path in (first_path, second_path)}
    if len(directories) == 1:
        return True
    is_in_environment = any(os.path.exists(os.path.join(path, os.pardir, "pyvenv.cfg")) for path in directories)
    is_python = os.path.basename(first_path).startswith(("python", "pypy"))
    return not (is_python and is_in_environment) and os.path.realpath(first_path) == os.path.realpath(second_path)


def describe_other_executable(name: str, submitter_path: str, pool_path: str) -> str:
    """Return a warning if the pool finds a different executable than the submitter's shell, and "" otherwise.

    The two paths are where each side finds the command `name`.
    """
    if is_same_program(submitter_path, pool_path):
        return ""
    return (
        f"the pool runs {pool_path} for `{name}`, but your shell would run {submitter_path}: "
        "to run that, add --env PATH"
    )


def is_excerpt(text: str) -> bool:
    """Return whether the output in a command's result may differ from the bytes that the command has written."""
    return "\ufffd" in text or LEFT_OUT.search(text) is not None


def checksum_excerpt(text: str) -> int:
    """Return a checksum of those parts of an excerpt that both a result and an error keep."""
    return zlib.crc32((text[:2_000] + text[-2_000:]).encode())


def _is_valid_utf8(text: str) -> bool:
    """Return whether `text` is valid UTF-8. File names can contain other bytes, which cannot be sent."""
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True
