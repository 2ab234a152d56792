"""Restarts a pool: for `pool restart`, for `--reload`, and after an upgrade of Penstock.

A separate process first imports the new code, which is called a *trial*. If that succeeds, the pool lets its running
jobs finish, and re-executes itself with exactly the code that was tried. So a further edit in the meantime cannot break
the restart. The pool's working directory may be a symbolic link, whose *target* changes when a new release is deployed.

The restarted pool, the *successor*, gets a *fallback* with the old code, directory and environment, and executes that
if it fails before it is ready. The trial runs the `around_worker` hooks only if the fallback may not work.
See docs/internals/decisions/0072-deploys.md.

This module must not import anything late, because the files on the disk may belong to another release by then.
"""

import json
import logging
import math
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, NoReturn

from ...common import own_main
from ...common.system import system
from ...common.working_directory import HANDOVER_VARIABLE, WorkingDirectory
from ...sources.modules import Source
from ..loading.pool_code import VARIABLE as CODE_VARIABLE
from ..loading.pool_code import PoolCode
from ..loading.task_module import skipped
from ..process.startup import FATAL_WARNINGS
from ..protocol.job_errors import describe_status
from .installation import INSTALL_S
from .lazy_modules import find_syntax_error
from .registry import TEMPORARY_VARIABLE
from .relaunch import Launch, wrap_framework_command
from .source_files import list_changed_inputs

if TYPE_CHECKING:
    from .config import PoolConfig
    from .supervisor import Supervisor

log = logging.getLogger("penstock")

# The trial may be of another release, so this command must stay.
_CHECK: Final = f"from {__package__}.reloading import check; check()"

BROKER_WAIT_S: Final = 86_400.0  # A restarted pool waits this long for its broker, which may be upgraded meanwhile.
IMPORT_S: Final = 600.0  # A trial import fails if it takes longer.
# A successor fails if its processes need longer than START_S, and START_FACTOR times as long as the old code has.
START_S: Final = 600.0
START_FACTOR: Final = 3
HOOKS_S: Final = 30.0  # The trial waits for hooks at least this long.
INSTALL_POLL_S: Final = 2.0
STOP_POLL_S: Final = 0.1
OWN_REQUEST: Final = 1  # The number of the request that a pool makes itself. Commands draw random numbers.
ERROR_MAX: Final = 1_000  # The most characters of an error that a report may have.


class Answer(NamedTuple):
    """The `number` of the latest request for a restart that a pool has tried, and the `error`, which may be "".

    `directory` is the pool's working directory if the pool knows no link to it, and otherwise "".
    """

    number: int = 0
    error: str = ""
    directory: str = ""


class _TriedCode(NamedTuple):
    """The packed code that a trial has imported, and the release in which it ran."""

    code: bytes
    directory: WorkingDirectory


class Restarter:
    """Tries a pool's new code, and replaces the pool's process. Create it before the tasks are imported.

    `config` is the configuration with what an earlier process of this pool has handed over. `queues` are the
    queues of the running code, and `routes` has the source, group and output of each of its handlers.
    `start_limit_s` is the time within which the pool's processes must be ready.
    """

    def __init__(self, config: PoolConfig) -> None:
        # After a restart, the previous process of this pool has left its settings in the environment.
        handover = json.loads(os.environ.pop(HANDOVER_VARIABLE, "{}"))
        self.config = replace(config, **handover.get("config", {}))
        self.queues: Sequence[str] = ()
        self.routes: Sequence[tuple[str, str, str | None]] = ()
        self._ready_file: str = handover.get("ready_file", "")  # See `announce_readiness`.
        self._created_s = time.monotonic()
        self._start_s: float | None = None  # How long the start has taken, once the pool has been ready.

        # A successor has a fallback until it is ready.
        self._fallback = Launch.read(handover["fallback"]) if "fallback" in handover else None
        self.start_limit_s: float = handover.get("start_limit_s", math.inf)
        # If this process is a fallback, it knows why the successor has failed, and the version of its code.
        self._failure: str = handover.get("failure", "")
        self._failed_version: str = handover.get("failed_version", "")

        if "directory" in handover:
            self._directory = WorkingDirectory.from_json(handover["directory"])
        else:
            self._directory = WorkingDirectory.find()
        self._first_target = self._directory.follow()  # Where the directory's link pointed at the start.
        self.answer = self._make_answer(handover.get("request", 0), "")

        self._environment = _find_operator_environment()
        self._searches_here_first = sys.path[:1] == [os.getcwd()]
        self._first_request = self.answer.number  # The request for which this process has started.
        self._supervisor: Supervisor | None = None  # None while no requests are accepted.
        self._tried: _TriedCode | None = None  # The code of the latest successful trial.
        self._trial_lock = threading.Lock()  # `--reload` and `pool restart` take turns.
        self._trial: subprocess.Popen[bytes] | None = None  # The process of the latest trial.
        self._thread: threading.Thread | None = None  # The thread that serves the latest request.

    def start(self, supervisor: Supervisor) -> None:
        """Accept requests from now on, and let them restart this supervisor."""
        self._supervisor = supervisor

    def catch_up(self, supervisor: Supervisor, on_answer: Callable[[], None]) -> None:
        """Restart the pool if its code has changed during its start, when `pool restart` could not see it."""
        has_link_moved = self._directory.follow() != self._first_target
        if has_link_moved or any(source.read_again() != source for source in supervisor.source_files.in_use):
            log.info("the code has changed while the pool was starting, so it tries the new code")
            self.request(OWN_REQUEST, on_answer)

    def announce_readiness(self) -> None:
        """Drop the fallback, and tell `up` that the pool works in this release, so that `up` can return to it.

        If this process is a fallback, answer the request with the error, now that the old code really runs again.
        """
        if self._start_s is not None:
            return
        self._start_s = time.monotonic() - self._created_s
        self._fallback = None
        self.start_limit_s = math.inf
        if self._failure and self.answer.number == self._first_request:
            self.answer = self._make_answer(self._first_request, self._failure)
        if self._ready_file:
            with suppress(OSError), open(self._ready_file, "r+", encoding="utf-8") as file:
                file.truncate()
                json.dump(self._directory, file)

    def stop(self) -> None:
        """Accept no more requests, and end a running trial."""
        self._supervisor = None
        while not self._trial_lock.acquire(timeout=0.05):
            if self._trial is not None:
                self._trial.kill()
        self._trial_lock.release()

    def request(self, number: int, on_answer: Callable[[], None]) -> None:
        """Try the code on the disk in a thread, and restart the pool if it imports. Then call `on_answer`.

        `number` identifies the request, so that it is served only once. The request is ignored while an earlier one is
        in progress, whose code may be older. The client repeats it.
        """
        supervisor = self._supervisor
        is_trying = self._thread is not None and self._thread.is_alive()
        if supervisor is None or supervisor.is_leaving or is_trying or number == self.answer.number:
            return
        serve = partial(self._serve_request, number, supervisor, on_answer)
        self._thread = threading.Thread(target=serve, name="penstock restart", daemon=True)
        self._thread.start()

    def _serve_request(self, number: int, supervisor: Supervisor, on_answer: Callable[[], None]) -> None:
        """Try the code on the disk, record the answer to request `number`, and restart the pool if the code works."""
        error = self.try_code([])
        if error is None:  # The pool is stopping.
            return

        self.answer = self._make_answer(number, error)
        if error:
            log.error("the new code does not work, so the old code goes on running: %s", error)
        else:
            log.info("the new code works: restarting once the running jobs have finished")
            supervisor.restart()
        on_answer()

    def _make_answer(self, number: int, error: str) -> Answer:
        has_link = self._directory.name != self._directory.real
        directory = "" if has_link else self._directory.real.encode(errors="replace").decode()
        return Answer(number, error[-ERROR_MAX:], directory[-ERROR_MAX:])

    def try_code(self, edited: Sequence[str]) -> str | None:
        """Import the code on the disk in a separate process, and keep it for `execute`.

        Return "" on success, the error message on failure, or None if the pool is stopping. The `edited` files are
        compiled even if no task imports them at once. Only `--reload` names such files, and it tries only the import.
        """
        with self._trial_lock:
            supervisor = self._supervisor
            if supervisor is None:
                return None
            error = self._run_trial(edited, supervisor, is_deploy=not edited)
            if edited and not error:
                error = self._recall_failure()
            return None if self._supervisor is None or supervisor.is_stopped else error

    def _recall_failure(self) -> str:
        """Return the successor's error if the tried code is the code that has just failed, and otherwise "".

        After a fallback, `--reload` finds the same edit again. The code is refused only once, so saving it retries it.
        """
        assert self._tried is not None
        failed_version, self._failed_version = self._failed_version, ""
        if failed_version and failed_version == PoolCode.unpack(self._tried.code).version:
            return self._failure
        return ""

    def await_installation(self, supervisor: Supervisor) -> str:
        """Wait until the newly installed Penstock imports the pool's code. Return the last error, or ""."""
        deadline_s = time.monotonic() + INSTALL_S
        while True:
            time.sleep(INSTALL_POLL_S)  # pip may still be writing the files that come after the version.
            error = self._run_trial([], supervisor)
            if not error or time.monotonic() > deadline_s:
                return error

    def execute(self, old_code: PoolCode, ranks: int, ends: float | None) -> NoReturn:
        """Replace this process with a pool that has the same command line and runs the tried code.

        `ranks` and the Unix time `ends` override the command line. Raises OSError if the new release has gone.
        """
        assert self._tried is not None
        settings: dict[str, Any] = {"ranks": ranks, "timeout_s": BROKER_WAIT_S}
        if ends is not None:
            settings["ends"] = ends
        handover = {"config": settings, "request": 0 if self.answer.error else self.answer.number}
        successor = self._make_launch(self._tried.code, self._tried.directory).add_handover(**handover)

        # With --reload, a user's program imports the tasks from the disk, so it cannot return to the old code.
        if own_main.may_repeat_command():
            # A successor that has never been ready passes on its own fallback, which is the last code that has worked.
            fallback = self._fallback or self._make_fallback(old_code)
            fallback = fallback.add_handover(**handover, failed_version=PoolCode.unpack(self._tried.code).version)
            successor = successor.add_handover(fallback=fallback.share(), start_limit_s=self._choose_start_limit_s())
        successor.execute()

    @property
    def has_fallback(self) -> bool:
        return self._fallback is not None

    def fall_back(self, error: str) -> None:
        """Replace this process, which has failed with `error`, with the old code. Return only if that is impossible.

        The old code gets no fallback, so there is no loop.
        """
        assert self._fallback is not None
        log.error("the new code does not work, so the old code starts again: %s", error)
        try:
            self._fallback.add_handover(failure=_shorten(error)).execute()
        except OSError as failure:
            log.error("the old code cannot start again: %s", failure)

    def _choose_start_limit_s(self) -> float:
        if self._start_s is None and self._fallback is not None:
            return self.start_limit_s
        return max(START_S, START_FACTOR * (self._start_s or 0.0))

    def _make_fallback(self, old_code: PoolCode) -> Launch:
        launch = self._make_launch(old_code.pack(), self._directory)
        if own_main.is_pool_command:
            return launch._replace(command=wrap_framework_command(launch.command))
        return launch

    def _make_launch(self, code: bytes, target: WorkingDirectory) -> Launch:
        """Return a launch that repeats the command line, with the interpreter and the script moved into `target`."""
        command = [self._directory.move_program(sys.executable, target), *sys.orig_argv[1:]]
        script_index = len(sys.orig_argv) - len(sys.argv)
        if script_index > 0:
            command[script_index] = self._directory.move_program(command[script_index], target)
        handover = {"directory": target, "ready_file": self._ready_file}
        return Launch(command, target.real, self._make_environment(target), code, handover)

    def _make_environment(self, target: WorkingDirectory) -> dict[str, str]:
        return self._environment | self._directory.move_variables(self._environment, target)

    def _describe_successor(self, supervisor: Supervisor, target: WorkingDirectory) -> dict[str, Any]:
        """Return what a trial needs in order to load the code as the restarted pool (the successor) will.

        `target` is the directory in which the successor will run. `reloading.check` reads the result.
        """
        # A syntax error does not fail the trial if the module is unchanged, or already had such an error.
        exempt = []
        for name, source in supervisor.source_files.sources.items():
            moved = Source(self._directory.move(source.path, target), source.text)
            if moved.read_again() == moved or find_syntax_error(source):
                exempt.append(name)

        description: dict[str, Any] = {"exempt": exempt, "queues": self.queues}
        if not own_main.may_repeat_command():  # With --reload, the user's program has built the search path.
            return description

        # Work out the entries that will come first in the successor's `sys.path`.
        script = self._directory.move_program(sys.argv[0], target)
        first_paths = [target.real] if self._searches_here_first else []
        # Python puts the working directory first for `python -m`, and otherwise the directory of the script.
        if not sys.flags.safe_path:
            is_module = getattr(sys.modules["__main__"], "__spec__", None) is not None
            script_directory = os.path.dirname(os.path.realpath(os.path.join(target.real, script)))
            first_paths.append(target.real if is_module else script_directory)
        description["first_paths"] = first_paths
        # A framework's command, such as `manage.py penstock_pool`, loads settings, so the trial has to run it too.
        if own_main.is_pool_command:
            description["command"] = [script, *sys.argv[1:]]
        return description

    def _run_trial(self, edited: Sequence[str], supervisor: Supervisor, is_deploy: bool = False) -> str:
        """Import the code in a separate process, and store it if that works. Return the error, or "".

        With `is_deploy`, also check the outputs and the rights of the handlers.
        """
        # If the working directory is a link that now leads to another release, move all paths into that release.
        target = self._directory.follow()
        python = self._directory.move_program(sys.executable, target)
        search_path = [self._directory.move(path, target) for path in sys.path]
        fields = self.config.to_fields() | {"ranks": supervisor.ranks}
        successor = self._describe_successor(supervisor, target)
        if is_deploy:
            successor["routes"] = self.routes
            successor["changed_inputs"] = list_changed_inputs(supervisor.hook_inputs_file)
            successor["hooks_limit_s"] = max(HOOKS_S, START_FACTOR * (self._start_s or 0.0))
        description = json.dumps(successor).encode()
        try:
            with tempfile.NamedTemporaryFile(buffering=0, dir=os.environ.get(TEMPORARY_VARIABLE)) as code_file:
                code_file.write(description)  # The trial replaces this with the code.
                arguments = [os.getpid(), code_file.name, search_path, edited, [*skipped], fields]
                command = [python, "-P", "-c", _CHECK, json.dumps(arguments, default=str)]
                environment = self._make_environment(target) | self.config.env
                error = self._run_process(command, target.real, environment, supervisor)
                code_file.seek(0)
                code = code_file.read()
        except OSError as failure:  # For example, the directory is missing.
            return str(failure)
        # The hooks run after the code is written. If they are killed, the old processes may have taken the memory.
        has_code = code not in (description, b"")
        if has_code and self._trial is not None and self._trial.returncode == -signal.SIGKILL:
            error = ""
        if error or not has_code:
            return error or "the import has ended the process"
        self._tried = _TriedCode(code, target)
        return ""

    def _run_process(
        self, command: list[str], directory: str, environment: Mapping[str, str], supervisor: Supervisor
    ) -> str:
        """Run the process of a trial. Return the end of what it has printed if it fails, and otherwise ""."""
        with tempfile.TemporaryFile() as stderr:
            # Slurm signals all processes of a step. The trial inherits this mask until it has its own handlers.
            mask = signal.pthread_sigmask(signal.SIG_BLOCK, FATAL_WARNINGS)
            try:
                self._trial = trial = subprocess.Popen(
                    command,
                    cwd=directory,
                    env=environment,
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.DEVNULL,
                    stderr=stderr,
                    start_new_session=True,
                )
            finally:
                signal.pthread_sigmask(signal.SIG_SETMASK, mask)

            deadline_s = time.monotonic() + IMPORT_S
            while trial.returncode is None and time.monotonic() < deadline_s and not supervisor.is_stopped:
                with suppress(subprocess.TimeoutExpired):
                    trial.wait(STOP_POLL_S)
            if trial.returncode is None:
                trial.kill()
                trial.wait()
                return f"the import has not finished within {IMPORT_S:g} s"
            if trial.returncode == 0:
                return ""

            stderr.seek(0)
            printed = stderr.read()[-4_000:].decode(errors="replace").strip()
            if printed and trial.returncode > 0:
                return printed
            return f"{printed}\nthe process {describe_status(trial.returncode)}".strip()


def _shorten(error: str) -> str:
    """Return the start and the end of a long error. The start has the reason, and the end has the last traceback."""
    error = error.encode(errors="replace").decode()
    if len(error) <= ERROR_MAX:
        return error
    start = error.partition("\n")[0][: ERROR_MAX // 4] + "\n...\n"
    return start + error[len(start) - ERROR_MAX :]


def _find_operator_environment() -> dict[str, str]:
    """Return the environment without the variables that the user's code has set, for example from a `.env` file."""
    environment = dict(os.environ)
    if own_main.is_pool_command:  # The framework has already loaded its settings.
        initial = system.initial_environment()
        if "PATH" in initial:  # PATH is missing if `setproctitle` has overwritten the initial environment.
            environment = initial
    return {name: value for name, value in environment.items() if name not in (HANDOVER_VARIABLE, CODE_VARIABLE)}
