"""Replaces a pool's process with another one, which runs either the new code or, after its failure, the old code."""

import json
import os
import signal
import sys
import tempfile
from typing import Any, Final, NamedTuple, NoReturn

import msgpack

from ...common.working_directory import HANDOVER_VARIABLE
from ..loading.pool_code import VARIABLE as CODE_VARIABLE
from ..loading.pool_code import PoolCode
from ..process.startup import FATAL_WARNINGS
from .clean_up import run_exit_handlers

# Penstock may have been upgraded by the time that this command runs, so it must stay.
_RUN_WITH_CODE: Final = f"from {__name__} import run_with_code; run_with_code()"


class Launch(NamedTuple):
    """Everything that a pool's next process starts with. It passes between releases, so the fields must stay.

    `code` is a packed `PoolCode`, and `handover` becomes the value of HANDOVER_VARIABLE.
    """

    command: list[str]
    directory: str
    environment: dict[str, str]
    code: bytes
    handover: dict[str, Any]

    @classmethod
    def read(cls, descriptor: int) -> Launch:
        """Read and close a file that `share` has made."""
        with open(descriptor, "rb") as file:
            return cls(*msgpack.unpackb(file.read(), unicode_errors="surrogateescape"))

    def share(self) -> int:
        """Return the descriptor of a file from which the next process can read this launch."""
        return _share(msgpack.packb(self, unicode_errors="surrogateescape"))

    def add_handover(self, **fields: object) -> Launch:
        return self._replace(handover=self.handover | fields)

    def execute(self) -> NoReturn:
        """Replace this process. Raises OSError if the directory or the program has gone."""
        variables = {CODE_VARIABLE: str(_share(self.code)), HANDOVER_VARIABLE: json.dumps(self.handover)}
        run_exit_handlers()
        os.chdir(self.directory)
        # The new program loses the handlers of signals, but goes on ignoring those that are ignored.
        for number in FATAL_WARNINGS:
            signal.signal(number, signal.SIG_IGN)
        os.execve(self.command[0], self.command, self.environment | variables)


def _share(data: bytes) -> int:
    """Return an inheritable descriptor of a nameless file with this data."""
    with tempfile.TemporaryFile() as file:
        file.write(data)
        file.seek(0)
        descriptor = os.dup(file.fileno())
    os.set_inheritable(descriptor, True)
    return descriptor


def wrap_framework_command(command: list[str]) -> list[str]:
    """Return a command that runs `command`, which repeats this process's command line, with the inherited code.

    A command such as `manage.py penstock_pool` imports the tasks before its pool starts, so it would read the disk.
    """
    script_index = len(sys.orig_argv) - len(sys.argv)
    options = [option for option in command[1:script_index] if option != "-m"]
    spec = sys.modules["__main__"].__spec__
    module = "" if spec is None else spec.name
    return [command[0], *options, "-c", _RUN_WITH_CODE, json.dumps([command, script_index, module])]


def run_with_code() -> None:
    """Install the inherited code, and then run the command that `wrap_framework_command` was given."""
    import runpy  # Most pools never need this module.

    command, script_index, module = json.loads(sys.argv[1])
    with open(int(os.environ[CODE_VARIABLE]), "rb", closefd=False) as file:
        PoolCode.unpack(file.read()).install()
        file.seek(0)  # The pool reads the file too.

    sys.orig_argv[:] = command
    sys.argv[:] = command[script_index:]
    if not sys.flags.safe_path:
        sys.path[0] = os.getcwd() if module else os.path.dirname(os.path.realpath(sys.argv[0]))
    if module:
        runpy.run_module(module, run_name="__main__", alter_sys=True)
    else:
        runpy.run_path(sys.argv[0], run_name="__main__")
